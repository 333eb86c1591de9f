//! Writes journals for simulated disks and tests. A real engine writes its own.

use super::{BLOCK, FIRST, FULL, HEADER, LAST, MARK_TAG, checksum, mark};

const MIDDLE: u8 = 3;

/// Encodes a record of `changes` changes, starting at sequence number `first`, with its mark and content.
pub(crate) fn record(first: u64, changes: u32, durable: u64, content: &[u8]) -> Vec<u8> {
    let mut record = first.to_le_bytes().to_vec();
    record.extend(changes.to_le_bytes());
    record.extend(MARK_TAG);
    record.extend(mark(durable));
    record.extend(content);
    record
}

/// Appends a record to a file, split into fragments as needed.
pub(crate) fn append(file: &mut Vec<u8>, record: &[u8]) {
    let mut rest = record;
    let mut begun = false;
    loop {
        let mut room = BLOCK - file.len() % BLOCK;
        if room < HEADER {
            file.extend(std::iter::repeat_n(0, room));
            room = BLOCK;
        }
        let (payload, after) = rest.split_at(rest.len().min(room - HEADER));
        let kind = match (begun, after.is_empty()) {
            (false, true) => FULL,
            (false, false) => FIRST,
            (true, false) => MIDDLE,
            (true, true) => LAST,
        };
        file.extend(checksum(kind, payload).to_le_bytes());
        file.extend(u16::try_from(payload.len()).unwrap_or(u16::MAX).to_le_bytes());
        file.push(kind);
        file.extend(payload);
        if after.is_empty() {
            return;
        }
        (rest, begun) = (after, true);
    }
}
