//! Parses an engine's write-ahead journal, and finds where a crash has torn it.
//!
//! The format is that of LevelDB's log files: blocks of 32 KiB that hold fragments. A fragment has a checksum (4
//! bytes), length (2), type (1) and payload. A record is one full fragment, or a first one, middle ones and a last one.
//! Each record is one batch, and starts with the sequence number of its first change (8 bytes) and the number of
//! changes (4).
//!
//! Every record carries a [`mark`]: the last change that was durable when the record was written. An intact record thus
//! shows which earlier records were acknowledged. [`Examiner`] uses that to distinguish a harmless torn end from damage
//! to acknowledged changes.

mod edit;
mod examine;
#[cfg(any(test, feature = "simulation"))]
pub(crate) mod frame;
#[cfg(test)]
mod tests;

pub use examine::{Cut, Damage, Examiner, Kind};

const BLOCK: usize = 32 * 1024;
const HEADER: usize = 7;

const FULL: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;

/// The only version of the mark.
const MARK_VERSION: u8 = 1;
/// Bytes of a mark.
const MARK: usize = 9;
/// The batch tag for journal-only data, followed by the length of a mark.
const MARK_TAG: [u8; 2] = [3, MARK as u8];
/// Size of a record's head: sequence number, number of changes, and mark.
const HEAD: usize = 12 + MARK_TAG.len() + MARK;

/// Encodes a record's mark, which must be the first item of the batch, as journal-only data. `durable` is the sequence
/// number of the last synced change.
pub fn mark(durable: u64) -> [u8; MARK] {
    let mut mark = [MARK_VERSION; MARK];
    mark[1..].copy_from_slice(&durable.to_le_bytes());
    mark
}

/// A piece of a record that matches its checksum.
struct Fragment<'a> {
    at: usize,
    end: usize,
    kind: u8,
    payload: &'a [u8],
}

/// The location of an incomplete or damaged record.
#[derive(Debug)]
struct Fault {
    /// Offset at which the incomplete record begins.
    start: usize,
    /// Extent of the damaged fragment, as far as its header can be trusted.
    at: usize,
    end: usize,
    /// True if the record ends with the file, or is missing altogether.
    is_truncated: bool,
    description: &'static str,
}

/// Parses the fragment at `at`, or the first one of the next block if only padding is left. Returns `None` at the end
/// of the file.
fn parse_fragment(bytes: &[u8], at: usize) -> Result<Option<Fragment<'_>>, Fault> {
    let mut at = at;
    let mut block_end = (at / BLOCK + 1) * BLOCK;
    if block_end - at < HEADER {
        at = block_end;
        block_end += BLOCK;
    }
    if at >= bytes.len() {
        return Ok(None);
    }
    let limit = block_end.min(bytes.len());
    let fault = |end: usize, short, what| Fault {
        start: at,
        at,
        end: end.min(limit),
        is_truncated: short,
        description: what,
    };
    let Some(header) = bytes[at..limit].first_chunk::<HEADER>() else {
        return Err(fault(limit, true, "the file ends within a record's header"));
    };
    let [c0, c1, c2, c3, l0, l1, kind] = *header;
    let sum = u32::from_le_bytes([c0, c1, c2, c3]);
    let (begin, end) = (at + HEADER, at + HEADER + usize::from(u16::from_le_bytes([l0, l1])));
    if !(FULL..=LAST).contains(&kind) {
        return Err(fault(end, false, "a record of an unknown type"));
    }
    let Some(payload) = bytes[..limit].get(begin..end) else {
        // A truncated file lacks the record's end. If the remaining bytes match the checksum, the length field is
        // corrupt instead.
        let short = limit == bytes.len() && limit < block_end && checksum(kind, &bytes[begin..limit]) != sum;
        return Err(fault(limit, short, "a record that is longer than its block or file"));
    };
    if checksum(kind, payload) != sum {
        return Err(fault(end, false, "a record whose checksum does not match its content"));
    }
    Ok(Some(Fragment { at, end, kind, payload }))
}

/// Returns a fragment's checksum: CRC-32C of type and payload. It is masked, so that journal bytes embedded in a record
/// are not mistaken for fragments.
fn checksum(kind: u8, payload: &[u8]) -> u32 {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&[kind]), payload);
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}

/// Beginning of a record.
#[derive(Clone, Copy, Debug)]
struct Head {
    /// Sequence number of its first change.
    first: u64,
    changes: u32,
    /// Its mark; absent in records of releases that wrote none.
    durable: Option<u64>,
}

impl Head {
    fn parse(payload: &[u8]) -> Option<Self> {
        let (first, rest) = payload.split_first_chunk()?;
        let (changes, rest) = rest.split_first_chunk()?;
        let mark = rest.strip_prefix(&MARK_TAG);
        let mark = mark.and_then(|mark| mark.strip_prefix(&[MARK_VERSION]));
        Some(Self {
            first: u64::from_le_bytes(*first),
            changes: u32::from_le_bytes(*changes),
            durable: mark
                .and_then(|mark| mark.first_chunk())
                .map(|at| u64::from_le_bytes(*at)),
        })
    }

    /// Sequence number of its last change.
    fn last(&self) -> u64 {
        (self.first + u64::from(self.changes)).saturating_sub(1)
    }

    /// Returns the last change that was durable when this record was written. Without a mark, assumes that all earlier
    /// changes were.
    fn durable(&self) -> u64 {
        self.durable.unwrap_or_else(|| self.first.saturating_sub(1))
    }
}

/// An intact record.
struct Record {
    start: usize,
    end: usize,
    /// Its first [`HEAD`] bytes, or fewer if it is shorter.
    head: Vec<u8>,
}

/// Parses the record at `at`. Returns `None` at the end of the file.
fn parse_record(bytes: &[u8], at: usize) -> Result<Option<Record>, Fault> {
    let Some(first) = parse_fragment(bytes, at)? else {
        return Ok(None);
    };
    let (start, mut next) = (first.at, first);
    let mut head = Vec::new();
    let mut begun = false;
    loop {
        if begun == matches!(next.kind, FULL | FIRST) {
            return Err(Fault {
                start,
                at: next.at,
                end: next.at,
                is_truncated: false,
                description: "a record fragment that is out of order",
            });
        }
        begun = true;
        let missing = HEAD - head.len();
        head.extend_from_slice(&next.payload[..missing.min(next.payload.len())]);
        if matches!(next.kind, FULL | LAST) {
            let end = next.end;
            return Ok(Some(Record { start, end, head }));
        }
        next = match parse_fragment(bytes, next.end) {
            Ok(Some(next)) => next,
            Ok(None) => {
                return Err(Fault {
                    start,
                    at: bytes.len(),
                    end: bytes.len(),
                    is_truncated: true,
                    description: "the file ends within a record",
                });
            }
            Err(fault) => return Err(Fault { start, ..fault }),
        };
    }
}
