//! A key as it appears in a command. Any client can choose a key, and it becomes a file's name or an argument.

use std::fmt::Write as _;

/// Leaves room for a suffix such as `.sqlite3-journal` in a file's name of 255 bytes.
pub(super) const BYTES_MAX: usize = 200;

/// Writes each byte but `a-z`, `0-9` and an inner `-` as `_` and two hex digits. Returns `None` if that gets too long.
///
/// No two keys get one name, even on a file system that ignores case.
pub(super) fn escape(key: &[u8]) -> Option<String> {
    let mut name = String::new();
    for &byte in key {
        if byte.is_ascii_lowercase() || byte.is_ascii_digit() || (byte == b'-' && !name.is_empty()) {
            name.push(byte.into());
        } else {
            write!(name, "_{byte:02x}").ok()?;
        }
        if name.len() > BYTES_MAX {
            return None;
        }
    }
    Some(name)
}

#[cfg(test)]
mod tests {
    use percent_encoding::percent_decode_str;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn usual_keys_keep_their_spelling_and_others_are_escaped() {
        for (key, name) in [
            ("acme-2", "acme-2"),
            ("Ann@example.com", "_41nn_40example_2ecom"),
            ("../a_b", "_2e_2e_2fa_5fb"),
            ("--help", "_2d-help"),
        ] {
            assert_eq!(escape(key.as_bytes()).unwrap(), name);
        }
        assert!(escape(&[b'a'; BYTES_MAX]).is_some());
        assert_eq!(escape(&[b'A'; BYTES_MAX / 3 + 1]), None);
    }

    proptest! {
        #[test]
        fn name_is_safe_and_leads_back_to_its_key(key in proptest::collection::vec(any::<u8>(), 1..60)) {
            let name = escape(&key).unwrap();
            prop_assert!(name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_')));
            prop_assert!(!name.starts_with('-'));
            prop_assert_eq!(Vec::from_iter(percent_decode_str(&name.replace('_', "%"))), key);
        }
    }
}
