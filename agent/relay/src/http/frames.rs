//! Copies one direction of a WebSocket, and can stop between two frames. A quiet socket needs no buffer.

use std::{
    io,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const READ_BYTES_MAX: usize = 16 * 1024;

/// The place within a frame (RFC 6455, section 5.2).
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Place {
    #[default]
    Start,
    Length,
    LongLength {
        bytes_left: u8,
        length: u64,
        mask_bytes: u64,
    },
    /// This many bytes of mask and payload are left.
    Rest(u64),
}

impl Place {
    /// Moves over the bytes, until `passes` refuses a frame. Returns the number of bytes before that.
    fn advance(&mut self, bytes: &[u8], mut passes: impl FnMut(&[u8]) -> bool) -> usize {
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            let mut step = 1;
            let next = match *self {
                Self::Start if !passes(&bytes[at..]) => break,
                Self::Start => Self::Length,
                Self::Length => match (byte & 0x7f, u64::from(byte >> 7) * 4) {
                    (length @ ..126, mask_bytes) => Self::Rest(u64::from(length) + mask_bytes),
                    (mark, mask_bytes) => Self::LongLength {
                        bytes_left: if mark == 126 { 2 } else { 8 },
                        length: 0,
                        mask_bytes,
                    },
                },
                Self::LongLength {
                    bytes_left,
                    length,
                    mask_bytes,
                } => match (bytes_left - 1, length << 8 | u64::from(byte)) {
                    (0, length) => Self::Rest(length.saturating_add(mask_bytes)),
                    (bytes_left, length) => Self::LongLength {
                        bytes_left,
                        length,
                        mask_bytes,
                    },
                },
                Self::Rest(left) => {
                    step = (bytes.len() - at).min(usize::try_from(left).unwrap_or(usize::MAX));
                    Self::Rest(left - step as u64)
                }
            };
            *self = if next == Self::Rest(0) { Self::Start } else { next };
            at += step;
        }
        at
    }
}

/// One direction of a WebSocket.
#[derive(Default)]
pub(super) struct Frames {
    place: Place,
    /// The data that was read, and did not fit into the socket.
    unsent: Bytes,
    is_unflushed: bool,
    is_stopped: bool,
}

impl Frames {
    /// Returns true if the receiver has not taken all that was read.
    pub fn is_blocked(&self) -> bool {
        self.is_unflushed
    }

    /// Returns true if another frame may be written to the receiver.
    pub fn is_between_frames(&self) -> bool {
        self.place == Place::Start && !self.is_unflushed
    }

    /// Copies frames until `passes` refuses one by its start, of at least one byte. The sender's end is an error.
    pub fn poll_copy(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        mut passes: impl FnMut(&[u8]) -> bool,
    ) -> Poll<io::Result<()>> {
        let (mut space, mut to) = ([MaybeUninit::uninit(); READ_BYTES_MAX], Pin::new(to));
        loop {
            while !self.unsent.is_empty() {
                match ready!(to.as_mut().poll_write(cx, &self.unsent))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => self.unsent.advance(written),
                }
            }
            if self.is_unflushed {
                ready!(to.as_mut().poll_flush(cx))?;
                (self.unsent, self.is_unflushed) = (Bytes::new(), false);
            }
            if self.is_stopped {
                return Poll::Ready(Ok(()));
            }
            let mut buffer = ReadBuf::uninit(&mut space);
            ready!(Pin::new(&mut *from).poll_read(cx, &mut buffer))?;
            let read = buffer.filled();
            if read.is_empty() {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            let mut passed = &read[..self.place.advance(read, &mut passes)];
            (self.is_stopped, self.is_unflushed) = (passed.len() < read.len(), true);
            if let Poll::Ready(written) = to.as_mut().poll_write(cx, passed)? {
                passed.advance(written);
            }
            self.unsent = Bytes::copy_from_slice(passed);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    fn frame(first: u8, length: usize, is_masked: bool) -> Vec<u8> {
        let (mark, digits) = match length {
            ..126 => (length as u8, 0),
            126..65_536 => (126, 2),
            _ => (127, 8),
        };
        let rest = vec![0x88; length + 4 * usize::from(is_masked)];
        [
            &[first, mark | u8::from(is_masked) << 7],
            &(length as u64).to_be_bytes()[8 - digits..],
            &rest,
        ]
        .concat()
    }

    proptest! {
        #[test]
        fn frames_are_found_wherever_the_reads_end(
            shapes in vec((select(vec![0, 1, 125, 126, 65_535, 65_536]), any::<bool>()), 0..5),
            read_bytes in select(vec![1, 3, 130, READ_BYTES_MAX]),
        ) {
            let wanted = Vec::from_iter(shapes.iter().flat_map(|(length, is_masked)| frame(0x82, *length, *is_masked)));
            let sent = [wanted.clone(), frame(0x88, 2, false)].concat();
            let (mut place, mut passed, mut starts) = (Place::Start, 0, 0);
            for read in sent.chunks(read_bytes) {
                let taken = place.advance(read, |first| { starts += 1; first[0] == 0x82 });
                passed += taken;
                if taken < read.len() {
                    break;
                }
            }
            prop_assert_eq!((place, passed, starts), (Place::Start, wanted.len(), shapes.len() + 1));
        }
    }
}
