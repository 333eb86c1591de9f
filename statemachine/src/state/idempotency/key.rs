//! The in-memory form of an idempotency key.

use std::{cmp::Ordering, fmt, ops::Deref};

/// Crockford's base 32: the symbols of a ULID (<https://github.com/ulid/spec>), in ascending order of their ASCII codes.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// The value of each byte that is in [`ALPHABET`].
static DIGITS: [Option<u8>; 256] = {
    let (mut digits, mut digit) = ([None; 256], 0);
    while digit < ALPHABET.len() {
        digits[ALPHABET[digit] as usize] = Some(digit as u8);
        digit += 1;
    }
    digits
};
/// Number of symbols in a ULID. The first ten encode its timestamp.
const SYMBOLS: usize = 26;
const TIME_SYMBOLS: usize = 10;

/// An idempotency key, ordered by its text. Nearly all keys are ULIDs from the SDK, which are stored as numbers in 16
/// bytes instead of 48.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Key {
    /// An uppercase ULID, big-endian. A byte array avoids alignment padding.
    Ulid([u8; 16]),
    /// Any other key, including lowercase ULIDs. The text is stored exactly as sent.
    Text(Box<str>),
}

/// A key's text.
pub(super) enum Text<'a> {
    Encoded([u8; SYMBOLS]),
    Borrowed(&'a str),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            // The symbols are ASCII, so this cannot fail.
            Self::Encoded(symbols) => std::str::from_utf8(symbols).unwrap_or_default(),
            Self::Borrowed(text) => text,
        }
    }
}

impl Key {
    pub(super) fn new(text: &str) -> Self {
        match decode_ulid(text) {
            Some(number) if !text.bytes().any(|symbol| symbol.is_ascii_lowercase()) => Self::Ulid(number.to_be_bytes()),
            Some(_) | None => Self::Text(text.into()),
        }
    }

    /// Returns the timestamp of a ULID in either case, in ms since 1970. Returns `None` for any other key.
    pub(super) fn ulid_ms(&self) -> Option<u64> {
        let number = match self {
            Self::Ulid(bytes) => u128::from_be_bytes(*bytes),
            Self::Text(text) => decode_ulid(text)?,
        };
        u64::try_from(number >> (5 * (SYMBOLS - TIME_SYMBOLS))).ok()
    }

    fn text(&self) -> Text<'_> {
        match self {
            Self::Ulid(bytes) => {
                let mut left = u128::from_be_bytes(*bytes);
                let mut symbols = [0; SYMBOLS];
                for symbol in symbols.iter_mut().rev() {
                    *symbol = ALPHABET[(left & 31) as usize];
                    left >>= 5;
                }
                Text::Encoded(symbols)
            }
            Self::Text(text) => Text::Borrowed(text),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            // Symbol values ascend with their ASCII codes, so numeric order equals text order.
            (Self::Ulid(own), Self::Ulid(other)) => own.cmp(other),
            _ => (*self.text()).cmp(&*other.text()),
        }
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Decodes a ULID to its number. Returns `None` for any other text.
fn decode_ulid(text: &str) -> Option<u128> {
    // 26 symbols are 130 bits, so the first one is at most 7.
    if text.len() != SYMBOLS || text.as_bytes()[0] > b'7' {
        return None;
    }
    text.bytes().try_fold(0_u128, |sum, byte| {
        Some(sum << 5 | u128::from(DIGITS[usize::from(byte.to_ascii_uppercase())]?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ulid_timestamp_is_decoded() {
        let ms = |text| Key::new(text).ulid_ms();
        assert_eq!(ms("01ARZ3NDEKTSV4RRFFQ69G5FAV"), Some(1_469_922_850_259));
        assert_eq!(ms("01arz3ndektsv4rrffq69g5fav"), Some(1_469_922_850_259));
        assert_eq!(ms("7ZZZZZZZZZZZZZZZZZZZZZZZZZ"), Some((1 << 48) - 1));
        assert_eq!(ms("81ARZ3NDEKTSV4RRFFQ69G5FAV"), None, "over 2^128");
        assert_eq!(ms("short"), None);
        assert_eq!(ms(""), None);
        assert_eq!(ms("01ARZ3NDEKTSV4RRFFQ69G5FAU"), None, "U is no symbol");
    }

    #[test]
    fn keys_round_trip_and_sort_by_text() {
        let mut texts = [
            "01ARZ3NDEKTSV4RRFFQ69G5FAV",
            "01ARZ3NDEKTSV4RRFFQ69G5FAW",
            "01arz3ndektsv4rrffq69g5fav",
            "01ARZ3ndEKTSV4RRFFQ69G5FAV",
            "01ARZ3NDEKTSV4RRFFQ69G5FA",
            "01ARZ3NDEKTSV4RRFFQ69G5FAVV",
            "01ARZ3NDEKTSV4RRFFQ69G5FAU",
            "00000000000000000000000000",
            "7ZZZZZZZZZZZZZZZZZZZZZZZZZ",
            "81ARZ3NDEKTSV4RRFFQ69G5FAV",
            "",
            "0",
            "my-own key",
            "\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}",
        ];
        for text in texts {
            assert_eq!(Key::new(text).to_string(), text);
        }
        texts.sort_unstable();
        let mut keys = texts.map(Key::new);
        keys.reverse();
        keys.sort();
        assert_eq!(keys.map(|key| key.to_string()), texts.map(str::to_owned));
        let packed = |text| matches!(Key::new(text), Key::Ulid(_));
        assert!(packed("01ARZ3NDEKTSV4RRFFQ69G5FAV") && !packed("01arz3ndektsv4rrffq69g5fav"));
    }

    #[test]
    fn entry_size_matches_its_documentation() {
        // Add the two reference counts of an `Arc`.
        assert_eq!(size_of::<super::super::Entry>() + 16, 96);
    }
}
