//! A key as the subject of a process, and its spellings.

use std::ops::Bound;

use agent_store::KeyName;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// The characters that a segment of a URL's path needs escaped.
const ESCAPED_IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// A shorter key can be guessed, and its replacement would garble the words that contain it.
const SECRET_BYTES_MIN: usize = 8;

/// Keys are in the order of their hashes, so that those of a shard are neighbours. Two keys can share a hash.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub hash: u64,
    /// `None` only in the bound of a range, where it comes before all keys with its hash.
    name: Option<KeyName>,
}

impl Key {
    /// Returns `None` if the key is too long for a name.
    pub fn new(hash: u64, bytes: &[u8]) -> Option<Self> {
        KeyName::of(bytes).map(|name| Self::named(hash, name))
    }

    pub fn named(hash: u64, name: KeyName) -> Self {
        let name = Some(name);
        Self { hash, name }
    }

    /// Returns the range of all keys with these hashes, both included.
    pub fn with_hashes(first: u64, last: u64) -> (Bound<Self>, Bound<Self>) {
        let before = |hash| Self { hash, name: None };
        let end = last.checked_add(1).map(before);
        (
            Bound::Included(before(first)),
            end.map_or(Bound::Unbounded, Bound::Excluded),
        )
    }

    pub fn name(&self) -> &KeyName {
        let Some(name) = &self.name else {
            unreachable!("the bound of a range is used as a key");
        };
        name
    }
}

/// Returns a key as a segment of a URL's path.
pub(super) fn in_url(name: &KeyName) -> String {
    percent_encode(&name.key(), ESCAPED_IN_URL).to_string()
}

/// Replaces each spelling of a key in a text, if it must be `shown` otherwise than by its name.
pub(super) fn hide_name(text: &str, name: &KeyName, shown: &str) -> String {
    let bytes = name.key();
    if shown == name.as_str() || bytes.len() < SECRET_BYTES_MIN {
        return text.to_owned();
    }

    text.replace(name.as_str(), shown)
        .replace(&in_url(name), shown)
        .replace(&*String::from_utf8_lossy(&bytes), shown)
}
