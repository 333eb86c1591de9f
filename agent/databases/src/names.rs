//! The names of keys and of databases. Both become names of files and of objects.

use std::{
    fmt::{self, Write as _},
    str::FromStr,
};

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

/// A key as it appears in a command and in a store. Any client can choose a key, so its name must be safe in a shell.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyName(String);

impl KeyName {
    /// Leaves room for a suffix such as `.sqlite3-journal` in a file's name of 255 bytes.
    pub const BYTES_MAX: usize = 200;

    /// Writes each byte but `a-z`, `0-9` and an inner `-` as `_` and two hex digits. Returns `None` if that gets too long.
    ///
    /// No two keys get one name, even on a file system that ignores case.
    #[must_use]
    pub fn of(key: &[u8]) -> Option<Self> {
        let mut name = String::new();
        for &byte in key {
            if byte.is_ascii_lowercase() || byte.is_ascii_digit() || (byte == b'-' && !name.is_empty()) {
                name.push(byte.into());
            } else {
                write!(name, "_{byte:02x}").ok()?;
            }
            if name.len() > Self::BYTES_MAX {
                return None;
            }
        }
        Some(Self(name))
    }

    /// Returns `None` if no key has this name.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let name = Self(text.to_owned());
        (Self::of(&name.key())? == name).then_some(name)
    }

    /// Returns the key that has this name.
    #[must_use]
    pub fn key(&self) -> Vec<u8> {
        Vec::from_iter(percent_decode_str(&self.0.replace('_', "%")))
    }

    /// Returns the name's text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The path of a database inside `{dir}`, such as `data.db` or `pb_data/data.db`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct FileName(String);

impl FileName {
    const BYTES_MAX: usize = 200;
    /// Stands for `/` in a store, where the whole path is one segment of an object's name.
    const SLASH: &str = "!";

    pub(crate) fn to_segment(&self) -> String {
        self.0.replace('/', Self::SLASH)
    }

    pub(crate) fn from_segment(segment: &str) -> Option<Self> {
        segment.replace(Self::SLASH, "/").parse().ok()
    }

    /// Returns the relative path.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for FileName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = ["{dir}/", "./"].iter().find_map(|start| text.strip_prefix(start));
        let path = path.unwrap_or(text);

        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let is_segment = |segment: &str| !matches!(segment, "" | "." | "..") && segment.bytes().all(is_allowed);
        if path.len() > Self::BYTES_MAX || !path.split('/').all(is_segment) {
            return Err(
                "name a file inside {dir}, such as data.db, in at most 200 letters, digits, `.`, `_`, `-` and `/`",
            );
        }
        Ok(Self(path.to_owned()))
    }
}

impl TryFrom<String> for FileName {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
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
            assert_eq!(KeyName::of(key.as_bytes()).unwrap().as_str(), name);
        }
        assert!(KeyName::of(&[b'a'; KeyName::BYTES_MAX]).is_some());
        assert_eq!(KeyName::of(&[b'A'; KeyName::BYTES_MAX / 3 + 1]), None);
        assert_eq!(KeyName::parse("Acme"), None);
    }

    #[test]
    fn database_stays_inside_its_folder() {
        for text in ["pb/data.db", "./pb/data.db", "{dir}/pb/data.db"] {
            let name: FileName = text.parse().unwrap();
            assert_eq!(name.as_str(), "pb/data.db");
            assert_eq!(FileName::from_segment(&name.to_segment()), Some(name));
        }
        for text in ["", "/data.db", "../data.db", "a//b", "a?mode=ro", "a!b"] {
            assert!(text.parse::<FileName>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn name_is_safe_and_leads_back_to_its_key(key in proptest::collection::vec(any::<u8>(), 1..60)) {
            let name = KeyName::of(&key).unwrap();
            prop_assert!(name.as_str().bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_')));
            prop_assert!(!name.as_str().starts_with('-'));
            prop_assert_eq!(KeyName::parse(name.as_str()).unwrap().key(), key);
        }
    }
}
