//! The support bundle: a compressed archive of small text files, with a table of contents that lists what is missing.

pub mod scrub;

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use flate2::{Compression, write::GzEncoder};
use serde::Serialize;
use tar::{EntryType, Header};

/// Maximum size of one file. Longer files are truncated.
const TEXT_BYTES_MAX: usize = 8 << 20;
/// Maximum size of all files together.
const BUNDLE_BYTES_MAX: usize = 128 << 20;

/// A support bundle that is being collected.
pub struct Bundle {
    /// The top-level folder of the archive.
    folder: String,
    /// Creation time, in seconds since the Unix epoch.
    created_s: u64,
    texts: Vec<(String, String)>,
    contents: Contents,
    bytes: usize,
}

/// The table of contents.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Contents {
    /// Creation time, in RFC 3339.
    pub made: String,
    /// The program that created the bundle.
    pub by: String,
    /// The nodes that were queried.
    pub nodes: Vec<QueriedNode>,
    files: Vec<File>,
    missing: Vec<Missing>,
}

/// The result of querying one node.
#[derive(Debug, Serialize)]
pub struct QueriedNode {
    /// The node's id.
    pub node: u64,
    /// The address that was queried.
    pub api: String,
    /// The error, if the node did not respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct File {
    name: String,
    bytes: usize,
    truncated: bool,
    credentials_removed: usize,
}

#[derive(Debug, Serialize)]
struct Missing {
    name: String,
    error: String,
}

impl Bundle {
    /// Creates an empty bundle.
    pub fn new(folder: String, created_at: jiff::Timestamp) -> Self {
        Self {
            folder,
            created_s: u64::try_from(created_at.as_second()).unwrap_or(0),
            texts: Vec::new(),
            contents: Contents {
                made: created_at.to_string(),
                by: concat!("mesh ", env!("CARGO_PKG_VERSION")).to_owned(),
                ..Contents::default()
            },
            bytes: 0,
        }
    }

    /// Adds a file under a name such as `nodes/1/log.txt`. Removes anything that looks like a credential.
    pub fn add(&mut self, name: &str, text: &str, truncated: bool) {
        let (text, credentials_removed) = scrub::scrub(text);
        let room = TEXT_BYTES_MAX.min(BUNDLE_BYTES_MAX - self.bytes);
        let kept = &text[..text.floor_char_boundary(room)];
        self.bytes += kept.len();
        self.contents.files.push(File {
            name: name.to_owned(),
            bytes: kept.len(),
            truncated: truncated || kept.len() < text.len(),
            credentials_removed,
        });
        self.texts.push((name.to_owned(), kept.to_owned()));
    }

    /// Records a file that could not be collected, and the error.
    pub fn add_missing(&mut self, name: &str, error: &str) {
        self.contents.missing.push(Missing {
            name: name.to_owned(),
            error: scrub::scrub(error).0.into_owned(),
        });
    }

    /// Records a node that was queried.
    pub fn add_node(&mut self, node: QueriedNode) {
        self.contents.nodes.push(node);
    }

    /// Returns the number of nodes queried, and the number that responded.
    pub fn node_counts(&self) -> (usize, usize) {
        let nodes = &self.contents.nodes;
        (nodes.len(), nodes.iter().filter(|node| node.error.is_none()).count())
    }

    /// Builds the compressed archive.
    ///
    /// # Errors
    /// A name is too long for an archive.
    pub fn archive(&self) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        let contents = serde_json::to_string_pretty(&self.contents)? + "\n";
        let all = [("contents.json".to_owned(), contents)];
        for (name, text) in all.iter().chain(&self.texts) {
            let mut header = Header::new_gnu();
            header.set_entry_type(EntryType::Regular);
            header.set_mode(0o600);
            header.set_mtime(self.created_s);
            header.set_size(text.len() as u64);
            archive.append_data(&mut header, format!("{}/{name}", self.folder), text.as_bytes())?;
        }
        archive.into_inner()?.finish()
    }
}

/// Writes a new file that only its owner can read. Never overwrites a file, and leaves no partial one.
///
/// # Errors
/// The file exists or cannot be written.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    if written.is_err() {
        // The partial file is useless, and safe to remove because this call created it.
        drop(fs::remove_file(path));
    }
    written
}

/// Turns an untrusted name into a safe path component.
pub fn safe_file_name(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let name: String = name
        .chars()
        .map(|c| if is_plain(c) { c } else { '_' })
        .take(64)
        .collect();
    match name.trim_start_matches('.') {
        "" => "unnamed".to_owned(),
        plain => plain.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn archive_lists_its_files_and_the_missing_ones() {
        let mut bundle = Bundle::new("b".into(), jiff::Timestamp::UNIX_EPOCH);
        bundle.add("one.txt", "hello", false);
        bundle.add("long.txt", &"x".repeat(TEXT_BYTES_MAX + 1), false);
        bundle.add("key.txt", "-----BEGIN PRIVATE KEY-----\nMHcC", true);
        bundle.add_missing("two.txt", "unknown error");
        bundle.add_node(QueriedNode {
            node: 1,
            api: "https://a:1".into(),
            error: Some("cannot connect".into()),
        });
        let bytes = bundle.archive().unwrap_or_default();
        let mut found = Vec::new();
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(&bytes[..]));
        for entry in archive.entries().into_iter().flatten().flatten() {
            let mut entry = entry;
            assert_eq!(entry.header().mode().ok(), Some(0o600));
            let path = entry.path().map(|path| path.display().to_string()).unwrap_or_default();
            let mut text = String::new();
            assert!(entry.read_to_string(&mut text).is_ok());
            found.push((path, text));
        }
        let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["b/contents.json", "b/one.txt", "b/long.txt", "b/key.txt"]);
        assert_eq!(found[2].1.len(), TEXT_BYTES_MAX);
        assert_eq!(found[3].1, scrub::REMOVED);
        let contents: serde_json::Value = serde_json::from_str(&found[0].1).unwrap_or_default();
        assert_eq!(contents["files"][1]["truncated"], true);
        assert_eq!(contents["files"][2]["credentialsRemoved"], 1);
        assert_eq!(contents["missing"][0]["error"], "unknown error");
        assert_eq!(contents["nodes"][0]["error"], "cannot connect");
    }

    #[test]
    fn untrusted_name_cannot_escape_its_folder() {
        for (name, kept) in [
            ("log.txt", "log.txt"),
            ("../../etc/passwd", "_.._etc_passwd"),
            ("..", "unnamed"),
            ("", "unnamed"),
            ("a b\n", "a_b_"),
        ] {
            assert_eq!(safe_file_name(name), kept);
        }
    }
}
