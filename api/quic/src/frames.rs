//! Tracks the frame boundaries of one stream (RFC 9114 §7.1).
//!
//! `h3` buffers a non-DATA frame of any length until it is complete, in time quadratic in the number of pieces. It also
//! mistakes an empty DATA frame, or a stream that ends inside one, for the end of the body. So frames are filtered
//! before `h3` sees them. It gets non-DATA frames in one piece, no empty DATA frames, and an error if the stream ends
//! inside a frame.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::{Bytes, BytesMut};

const DATA: u64 = 0x0;
/// The type of a unidirectional stream that carries frames.
const CONTROL: u64 = 0x0;

/// The reason for rejecting a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameError {
    /// A non-DATA frame exceeds the limit, or too many bytes are buffered.
    TooLong,
    /// The stream ended inside a frame.
    Truncated,
}

/// The buffer budget for incomplete frames, shared by a connection's streams. One stream may use all of it.
#[derive(Debug)]
pub(crate) struct FrameBudget {
    bytes_max: usize,
    used: AtomicUsize,
}

impl FrameBudget {
    /// Creates a budget of `bytes_max` bytes.
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            used: AtomicUsize::new(0),
        })
    }
}

/// Tracks the frames of one stream.
#[derive(Debug)]
pub(crate) struct Frames {
    state: ParseState,
    /// Also limits the payload of each non-DATA frame.
    budget: Arc<FrameBudget>,
    /// This stream's share of the budget, in bytes.
    budget_used: usize,
    /// The bytes received of an incomplete frame.
    buffer: BytesMut,
}

#[derive(Debug, PartialEq, Eq)]
enum ParseState {
    /// Before the type of a unidirectional stream.
    Type,
    /// Inside a DATA frame with this many bytes left. 0 means between frames.
    Data(u64),
    /// In a stream that has no frames, or none that matter here.
    Opaque,
}

impl Frames {
    /// Creates a tracker for a request stream.
    pub(crate) fn of_request(budget: &Arc<FrameBudget>) -> Self {
        Self {
            state: ParseState::Data(0),
            budget: Arc::clone(budget),
            budget_used: 0,
            buffer: BytesMut::new(),
        }
    }

    /// Creates a tracker for a unidirectional stream, which starts with its type.
    pub(crate) fn of_unidirectional(budget: &Arc<FrameBudget>) -> Self {
        let mut frames = Self::of_request(budget);
        frames.state = ParseState::Type;
        frames
    }

    /// Processes the next bytes of the stream. Returns those that can be passed on, possibly none.
    pub(crate) fn filter(&mut self, chunk: Bytes) -> Result<Bytes, FrameError> {
        let mut empty = Vec::new();
        let passed = if self.buffer.is_empty() {
            let complete = self.scan(&chunk, &mut empty)?;
            self.buffer.extend_from_slice(&chunk[complete..]);
            chunk.slice(..complete)
        } else {
            self.buffer.extend_from_slice(&chunk);
            let mut held = std::mem::take(&mut self.buffer);
            let complete = self.scan(&held, &mut empty)?;
            let passed = held.split_to(complete).freeze();
            self.buffer = held;
            passed
        };
        self.update_budget()?;
        Ok(remove_ranges(passed, &empty))
    }

    /// Adjusts this stream's share of the budget to the buffered bytes.
    fn update_budget(&mut self) -> Result<(), FrameError> {
        let (before, now) = (self.budget_used, self.buffer.len());
        if before == now {
            return Ok(());
        }
        self.budget_used = now;
        if now < before {
            self.budget.used.fetch_sub(before - now, Ordering::Relaxed);
            return Ok(());
        }
        let total = self.budget.used.fetch_add(now - before, Ordering::Relaxed) + (now - before);
        if total > self.budget.bytes_max {
            return Err(FrameError::TooLong);
        }
        Ok(())
    }

    /// Checks that the stream ended at a frame boundary.
    pub(crate) fn check_end(&self) -> Result<(), FrameError> {
        match self.state {
            ParseState::Data(0) | ParseState::Type | ParseState::Opaque if self.buffer.is_empty() => Ok(()),
            _ => Err(FrameError::Truncated),
        }
    }

    /// Returns the number of bytes that can be passed on, and collects the empty DATA frames among them.
    fn scan(&mut self, bytes: &[u8], empty: &mut Vec<Range<usize>>) -> Result<usize, FrameError> {
        let mut offset = 0;
        while offset < bytes.len() {
            let rest = &bytes[offset..];
            match &mut self.state {
                ParseState::Opaque => return Ok(bytes.len()),
                ParseState::Type => {
                    let Some((kind, length)) = varint(rest) else { break };
                    self.state = if kind == CONTROL {
                        ParseState::Data(0)
                    } else {
                        ParseState::Opaque
                    };
                    offset += length;
                }
                ParseState::Data(0) => {
                    let Some((kind, payload, head)) = parse_frame_header(rest) else {
                        break;
                    };
                    if kind == DATA {
                        if payload == 0 {
                            empty.push(offset..offset + head);
                        }
                        self.state = ParseState::Data(payload);
                        offset += head;
                        continue;
                    }
                    let payload = usize::try_from(payload).unwrap_or(usize::MAX);
                    if payload > self.budget.bytes_max {
                        return Err(FrameError::TooLong);
                    }
                    let frame_bytes = payload.saturating_add(head);
                    if rest.len() < frame_bytes {
                        break;
                    }
                    offset += frame_bytes;
                }
                ParseState::Data(left) => {
                    let consumed = usize::try_from(*left).unwrap_or(usize::MAX).min(rest.len());
                    *left -= consumed as u64;
                    offset += consumed;
                }
            }
        }
        Ok(offset)
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.budget_used, Ordering::Relaxed);
    }
}

/// Returns the bytes without the given sorted ranges.
fn remove_ranges(bytes: Bytes, ranges: &[Range<usize>]) -> Bytes {
    if ranges.is_empty() {
        return bytes;
    }
    let mut kept = BytesMut::with_capacity(bytes.len());
    let mut from = 0;
    for range in ranges {
        kept.extend_from_slice(&bytes[from..range.start]);
        from = range.end;
    }
    kept.extend_from_slice(&bytes[from..]);
    kept.freeze()
}

/// Parses a variable-length integer (RFC 9000 §16), and returns it with its size. `None` if it is incomplete.
fn varint(bytes: &[u8]) -> Option<(u64, usize)> {
    let first = *bytes.first()?;
    let length = 1 << (first >> 6);
    let rest = bytes.get(1..length)?;
    let value = rest
        .iter()
        .fold(u64::from(first & 0x3f), |value, byte| value << 8 | u64::from(*byte));
    Some((value, length))
}

/// Parses a frame header: type, payload length and header size.
fn parse_frame_header(bytes: &[u8]) -> Option<(u64, u64, usize)> {
    let (kind, first) = varint(bytes)?;
    let (payload, second) = varint(&bytes[first..])?;
    Some((kind, payload, first + second))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADERS: u8 = 0x1;

    /// Feeds bytes in pieces of one size, and returns the concatenated output.
    fn through(frames: &mut Frames, bytes: &[u8], piece: usize) -> Result<Vec<u8>, FrameError> {
        let mut out = Vec::new();
        for piece in bytes.chunks(piece) {
            out.extend_from_slice(&frames.filter(Bytes::copy_from_slice(piece))?);
        }
        frames.check_end()?;
        Ok(out)
    }

    #[test]
    fn frames_pass_unchanged_for_any_chunk_size() {
        let mut bytes = vec![HEADERS, 3, 1, 2, 3, 0, 0x40, 70];
        bytes.extend_from_slice(&[7; 70]);
        // An unknown four-byte type, then DATA of one byte.
        bytes.extend_from_slice(&[0x80, 0, 0x12, 0x34, 2, 9, 9, 0, 1, 5]);
        for piece in 1..=bytes.len() {
            assert_eq!(
                through(&mut Frames::of_request(&FrameBudget::new(10)), &bytes, piece).unwrap(),
                bytes
            );
        }
    }

    #[test]
    fn headers_come_out_in_one_piece() {
        let mut frames = Frames::of_request(&FrameBudget::new(100));
        for byte in [HEADERS, 3, 1, 2] {
            assert!(frames.filter(Bytes::copy_from_slice(&[byte])).unwrap().is_empty());
        }
        assert_eq!(
            frames.filter(Bytes::from_static(&[3, 0])).unwrap()[..],
            [HEADERS, 3, 1, 2, 3]
        );
        assert_eq!(frames.check_end(), Err(FrameError::Truncated));
    }

    #[test]
    fn empty_data_is_left_out() {
        let bytes = [0, 0, HEADERS, 1, 8, 0, 0, 0, 2, 5, 6, 0, 0, 0, 0];
        for piece in 1..=bytes.len() {
            let out = through(&mut Frames::of_request(&FrameBudget::new(10)), &bytes, piece).unwrap();
            assert_eq!(out, [HEADERS, 1, 8, 0, 2, 5, 6], "pieces of {piece}");
        }
    }

    #[test]
    fn stream_ending_inside_frame_is_rejected() {
        let bytes = [HEADERS, 3, 1, 2, 3, 0, 4, 1, 2, 3, 4];
        for (end, whole) in (1..=bytes.len()).map(|end| (end, end == 5 || end == bytes.len())) {
            for piece in 1..=end {
                let out = through(&mut Frames::of_request(&FrameBudget::new(10)), &bytes[..end], piece);
                assert_eq!(out.is_ok(), whole, "{end} bytes");
            }
        }
    }

    #[test]
    fn size_limit_applies_only_to_non_data_frames() {
        let long = [HEADERS, 0x80, 1, 0, 0];
        assert_eq!(
            through(&mut Frames::of_request(&FrameBudget::new(0xffff)), &long, 5),
            Err(FrameError::TooLong)
        );
        let mut frames = Frames::of_request(&FrameBudget::new(1));
        assert!(
            frames
                .filter(Bytes::from_static(&[0, 0xff, 0, 0, 0, 0, 0, 0, 0, 1]))
                .is_ok()
        );
        assert_eq!(frames.filter(Bytes::from(vec![1; 4096])).unwrap().len(), 4096);
    }

    #[test]
    fn streams_share_the_buffer_budget() {
        let budget = FrameBudget::new(10);
        let (mut one, mut other) = (Frames::of_request(&budget), Frames::of_request(&budget));
        assert!(
            one.filter(Bytes::from_static(&[HEADERS, 8, 1, 2, 3, 4]))
                .unwrap()
                .is_empty()
        );
        assert_eq!(
            other.filter(Bytes::from_static(&[HEADERS, 8, 1, 2, 3])),
            Err(FrameError::TooLong)
        );
        drop(other);
        // Dropped streams and completed frames release their budget.
        let mut other = Frames::of_request(&budget);
        assert!(other.filter(Bytes::from_static(&[HEADERS, 8, 1])).unwrap().is_empty());
        assert_eq!(one.filter(Bytes::from_static(&[5, 6, 7, 8])).unwrap().len(), 10);
        assert!(other.filter(Bytes::from_static(&[2, 3, 4, 5])).unwrap().is_empty());
        assert_eq!(budget.used.load(Ordering::Relaxed), 7);
        drop((one, other));
        assert_eq!(budget.used.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn only_control_stream_is_parsed_among_unidirectional_streams() {
        // Type 0, then SETTINGS.
        let control = [0, 4, 2, 1, 5];
        for piece in 1..=5 {
            assert_eq!(
                through(&mut Frames::of_unidirectional(&FrameBudget::new(10)), &control, piece).unwrap(),
                control
            );
        }
        let long = [0, 4, 0x7f, 0xff];
        assert_eq!(
            through(&mut Frames::of_unidirectional(&FrameBudget::new(10)), &long, 4),
            Err(FrameError::TooLong)
        );
        let encoder = [2, 4, 0x7f, 0xff, 0xff];
        assert_eq!(
            through(&mut Frames::of_unidirectional(&FrameBudget::new(10)), &encoder, 2).unwrap(),
            encoder
        );
    }
}
