//! Hides empty DATA frames from `h2`, which closes a connection at the 101st that does not end its stream.
//!
//! Honest programs send them: hyper does for each empty piece of a body. They mean nothing,
//! so each gets a type that HTTP/2 does not define. A receiver ignores such a frame (RFC 9113, section 5.5), and
//! keeps nothing of it. A client gains no new way to waste work, because it could send that type itself.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const UNDEFINED_TYPE: u8 = 0xff;
const END_STREAM: u8 = 1;
/// A frame's header has three bytes of length, the type, the flags, and four bytes of stream.
const TYPE_AT: usize = 3;
const FLAGS_AT: usize = 4;
const HEADER_BYTES: usize = 9;

/// The place of the next byte on a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// The connection does not speak HTTP/2.
    Outside,
    Preface {
        at: usize,
    },
    /// Up to the type. `length` has the bytes of it so far.
    Header {
        at: usize,
        length: usize,
    },
    /// At the flags of an empty DATA frame.
    Flags,
    /// The rest of a frame, which needs no look.
    Rest {
        bytes: usize,
    },
}

const FRAME_START: Place = Place::Header { at: 0, length: 0 };

/// Filters the bytes that are read from one connection.
pub(super) struct EmptyData {
    place: Place,
    /// Flags that were read to decide on the type before them, and are still to be passed on.
    flags: Option<u8>,
}

impl EmptyData {
    pub const IN_HTTP1: Self = Self::at(Place::Outside);
    pub const FROM_HTTP2_SERVER: Self = Self::at(FRAME_START);
    /// A client shows its protocol by its first bytes.
    pub const FROM_CLIENT: Self = Self::at(Place::Preface { at: 0 });

    const fn at(place: Place) -> Self {
        Self { place, flags: None }
    }

    pub fn poll_read(
        &mut self,
        source: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.place == Place::Outside || buffer.remaining() == 0 {
            return Pin::new(source).poll_read(cx, buffer);
        }
        if let Some(flags) = self.flags.take() {
            buffer.put_slice(&[flags]);
            return Poll::Ready(Ok(()));
        }

        if self.place != Place::Flags {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut *source).poll_read(cx, buffer))?;
            self.rewrite(&mut buffer.filled_mut()[start..]);
            if self.place != Place::Flags {
                return Poll::Ready(Ok(()));
            }

            // The read has ended at a type that depends on the next byte, so the type is kept back.
            buffer.set_filled(buffer.filled().len() - 1);
            if buffer.filled().len() > start {
                return Poll::Ready(Ok(()));
            }
        }

        let mut space = [0];
        let mut next = ReadBuf::new(&mut space);
        ready!(Pin::new(source).poll_read(cx, &mut next))?;
        if let &[flags] = next.filled() {
            buffer.put_slice(&[self.decide_type(flags)]);
            self.flags = Some(flags);
        }
        Poll::Ready(Ok(()))
    }

    fn rewrite(&mut self, bytes: &mut [u8]) {
        let mut next = 0;
        while let Some(&byte) = bytes.get(next) {
            let mut step = 1;
            match self.place {
                Place::Outside => return,
                Place::Preface { at } if byte != PREFACE[at] => self.place = Place::Outside,
                Place::Preface { at } if at + 1 == PREFACE.len() => self.place = FRAME_START,
                Place::Preface { at } => self.place = Place::Preface { at: at + 1 },
                Place::Header { at: TYPE_AT, length: 0 } if byte == DATA => self.place = Place::Flags,
                Place::Header { at: TYPE_AT, length } => {
                    let bytes = HEADER_BYTES - FLAGS_AT + length;
                    self.place = Place::Rest { bytes };
                }
                Place::Header { at, length } => {
                    let length = length << 8 | usize::from(byte);
                    self.place = Place::Header { at: at + 1, length };
                }
                Place::Flags => {
                    debug_assert!(next > 0, "a read never begins at the flags of an empty frame");
                    bytes[next - 1] = self.decide_type(byte);
                }
                Place::Rest { bytes: left } => {
                    step = left.min(bytes.len() - next);
                    self.place = match left - step {
                        0 => FRAME_START,
                        bytes => Place::Rest { bytes },
                    };
                }
            }
            next += step;
        }
    }

    /// Moves over the flags of an empty DATA frame, and returns the type that the frame gets.
    fn decide_type(&mut self, flags: u8) -> u8 {
        let bytes = HEADER_BYTES - FLAGS_AT - 1;
        self.place = Place::Rest { bytes };
        if flags & END_STREAM == 0 { UNDEFINED_TYPE } else { DATA }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    fn frame(kind: u8, flags: u8, length: usize) -> Vec<u8> {
        let length_bytes = &(length as u32).to_be_bytes()[1..];
        [length_bytes, &[kind, flags, 0, 0, 0, 1], &vec![0; length]].concat()
    }

    fn filtered(mut sent: &[u8], read_bytes: usize) -> Vec<u8> {
        let mut filter = EmptyData::FROM_CLIENT;
        let mut received = Vec::new();
        let mut space = vec![0; read_bytes];
        loop {
            let mut buffer = ReadBuf::new(&mut space);
            let read = filter.poll_read(&mut sent, &mut Context::from_waker(Waker::noop()), &mut buffer);
            std::assert_matches!(read, Poll::Ready(Ok(())));
            if buffer.filled().is_empty() {
                return received;
            }
            received.extend_from_slice(buffer.filled());
        }
    }

    proptest! {
        #[test]
        fn only_empty_data_frames_change_wherever_the_reads_end(
            shapes in vec((0..2_u8, 0..2_u8, select(vec![0, 0, 1, 9, 256])), 0..9),
            read_bytes in 1..70_usize,
        ) {
            let mut sent = PREFACE.to_vec();
            let mut expected = PREFACE.to_vec();
            for (kind, flags, length) in shapes {
                let is_hidden = kind == DATA && flags == 0 && length == 0;
                sent.extend(frame(kind, flags, length));
                expected.extend(frame(if is_hidden { UNDEFINED_TYPE } else { kind }, flags, length));
            }
            prop_assert_eq!(filtered(&sent, read_bytes), expected);

            // A body of HTTP/1.1 with these bytes stays as it is.
            let upload = [b"POST / HTTP/1.1\r\n\r\n", &sent[..]].concat();
            prop_assert_eq!(filtered(&upload, read_bytes), upload);
        }
    }
}
