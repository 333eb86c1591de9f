//! Parses manifest records. Each is an edit of the store's list of files.
//!
//! An edit is a sequence of tagged fields, as in RocksDB's `db/version_edit.h`. Only the number of the first needed
//! write-ahead file matters here. Earlier files are obsolete. They may still exist and be torn by a power loss, but
//! their content is safe elsewhere.

/// Tag of the first needed write-ahead file.
const FIRST_NEEDED: u64 = 10;
/// Tags of the numeric fields that may precede it.
const NUMBERS: [u64; 4] = [2, 3, 9, 203];

/// Returns the number of the first needed write-ahead file, if this edit prefix sets it.
pub(super) fn first_needed(mut edit: &[u8]) -> Option<u64> {
    loop {
        let (field, value) = (read_varint(&mut edit)?, read_varint(&mut edit)?);
        if field == FIRST_NEEDED {
            return Some(value);
        }
        if !NUMBERS.contains(&field) {
            return None;
        }
    }
}

/// Consumes a varint: seven bits per byte, lowest first, with the top bit set if more follow.
fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::first_needed;

    #[test]
    fn first_needed_file_is_found_behind_other_numbers() {
        assert_eq!(first_needed(&[10, 0xac, 0x02, 4, 1]), Some(300));
        assert_eq!(first_needed(&[2, 9, 3, 0x80, 1, 0xcb, 1, 4, 10, 7]), Some(7));
        assert_eq!(
            first_needed(&[2, 9, 4, 8, 103, 10, 7]),
            None,
            "a field that only comes later"
        );
        for short in [&[][..], &[10], &[10, 0x80], &[0xff; 20]] {
            assert_eq!(first_needed(short), None);
        }
    }
}
