//! The names of keys, and of the files in their folders.

use std::{
    borrow::Borrow,
    ffi::OsStr,
    fmt::{self, Write as _},
    os::unix::ffi::OsStrExt as _,
    path::Path,
    str::FromStr,
    sync::Arc,
};

use percent_encoding::percent_decode_str;
use serde::{Serialize, Serializer};
use statemachine_rules::hash::key_hash;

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

    /// Returns the name as a part of a path. The empty key of a namespace with one shard needs one too.
    pub(crate) fn segment(&self) -> &str {
        if self.0.is_empty() { "_" } else { &self.0 }
    }

    /// Returns `None` if no key has this [segment](Self::segment).
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let name = Self(if text == "_" { "" } else { text }.to_owned());
        (Self::of(&name.key())?.segment() == text).then_some(name)
    }

    /// Returns the key's hash, which stands for it in logs and in local paths. A key may be a secret, such as a cookie.
    pub(crate) fn hash_text(&self) -> String {
        format!("{:016x}", key_hash(&self.key()))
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

/// The path of a file or folder inside `{dir}`, such as `pb_data/data.db`. A folder sorts before all that is in it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileName(Arc<[u8]>);

impl FileName {
    pub(crate) const BYTES_MAX: usize = 4_000;

    /// Returns `None` if the path could lead out of the folder, or is too long.
    pub(crate) fn new(path: &[u8]) -> Option<Self> {
        let is_segment = |segment: &[u8]| !matches!(segment, b"" | b"." | b"..") && !segment.contains(&0);
        let is_valid = path.len() <= Self::BYTES_MAX && path.split(|byte| *byte == b'/').all(is_segment);
        is_valid.then(|| Self(path.into()))
    }

    /// Stands for `{dir}` itself, which is no entry of a tree.
    pub(crate) fn root() -> Self {
        Self(Arc::default())
    }

    pub(crate) fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// `child` is a name that the kernel has listed.
    pub(crate) fn join(&self, child: &[u8]) -> Self {
        if self.is_root() {
            return Self(child.into());
        }
        Self([&self.0[..], b"/", child].concat().into())
    }

    pub(crate) fn parent(&self) -> Self {
        Self(self.parent_bytes().into())
    }

    /// Returns the path of the folder that has this name. It is empty for `{dir}` itself.
    pub(crate) fn parent_bytes(&self) -> &[u8] {
        let end = self.0.iter().rposition(|byte| *byte == b'/');
        &self.0[..end.unwrap_or(0)]
    }

    /// Returns the name of a file beside this one, such as `data.db-wal` for `data.db`.
    pub(crate) fn with_ending(&self, ending: &str) -> Self {
        Self([&self.0[..], ending.as_bytes()].concat().into())
    }

    /// Returns true if this is `other`, or lies in it.
    pub(crate) fn is_within(&self, other: &Self) -> bool {
        let rest = self.0.strip_prefix(&other.0[..]);
        rest.is_some_and(|rest| other.is_root() || matches!(rest.first(), None | Some(b'/')))
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the relative path.
    #[must_use]
    pub fn as_path(&self) -> &Path {
        Path::new(OsStr::from_bytes(if self.is_root() { b"." } else { &self.0 }))
    }
}

impl Borrow<[u8]> for FileName {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl FromStr for FileName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = ["{dir}/", "./"].iter().find_map(|start| text.strip_prefix(start));
        let path = path.unwrap_or(text).trim_end_matches('/');
        Self::new(path.as_bytes()).ok_or("name a path inside {dir}, such as data.db")
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_path().display().fmt(f)
    }
}

impl Serialize for FileName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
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
    fn file_stays_inside_its_folder() {
        for text in ["pb/my data", "./pb/my data/", "{dir}/pb/my data"] {
            assert_eq!(text.parse::<FileName>().unwrap().to_string(), "pb/my data");
        }
        for text in ["", "/data.db", "../data.db", "a//b", "a/../b", "a\0"] {
            assert!(text.parse::<FileName>().is_err(), "{text}");
        }

        let is_within = |name: &str, other: &str| name.parse::<FileName>().unwrap().is_within(&other.parse().unwrap());
        assert!(is_within("log", "log") && is_within("log/a", "log") && !is_within("login", "log"));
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
