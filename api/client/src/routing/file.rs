//! The routing table on disk, so that a new process finds the other clusters while the configured one is down.
//!
//! The file is a cache, and no failure to read or write it fails a call. It holds a SHA-256 checksum, then the table.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};

use api_input::file::ReplaceOptions;
use aws_lc_rs::digest::{Digest, SHA256, SHA256_OUTPUT_LEN, digest};
use parking_lot::Mutex;
use prost::Message as _;

use super::table::{Saved, recency};
use crate::{Context, context::Origin};

/// Part of the checksum, so that a file of another format is ignored.
const FORMAT: &[u8] = b"meshkit routing 1";
const BYTES_MAX: u64 = 256 * 1024;

/// Keeps the temporary files of one process apart.
static WRITES: AtomicU64 = AtomicU64::new(0);

pub(crate) struct RoutingFile {
    path: PathBuf,
    /// The context's CA bundle. It is part of the checksum, so that the file of a mesh with another CA is ignored.
    ca: Option<Mutex<Vec<u8>>>,
    /// False if a flag or variable overrides the context's endpoints. A call to another mesh must not evict the saved
    /// table.
    pub(super) replaces_other_mesh: bool,
}

impl RoutingFile {
    pub(crate) fn at(path: PathBuf) -> Self {
        Self {
            path,
            ca: None,
            replaces_other_mesh: true,
        }
    }

    /// Returns `<context file>.routing`, or `None` if the context is not in a regular file.
    pub(crate) fn for_context(context: &Context, ca: &[u8]) -> Option<Self> {
        let path = context.file().value.as_ref()?.canonicalize().ok();
        let mut path = path.filter(|path| path.is_file())?.into_os_string();
        path.push(".routing");
        Some(Self {
            path: path.into(),
            ca: Some(Mutex::new(ca.to_vec())),
            replaces_other_mesh: matches!(context.endpoints().origin, Origin::File { .. }),
        })
    }

    /// Changes the CA bundle, and rewrites a file that was valid under the old one.
    pub(super) fn set_ca(&self, new: &[u8]) {
        let Some(ca) = &self.ca else { return };
        let saved = self.load();
        new.clone_into(&mut ca.lock());
        if let Some(Err(error)) = saved.map(|saved| self.replace(&saved.encode_to_vec())) {
            tracing::info!(path = %self.path.display(), %error, "cannot store the routing table");
        }
    }

    pub(super) fn load(&self) -> Option<Saved> {
        // Opening a named pipe would block.
        if !self.path.is_file() {
            return None;
        }
        let mut bytes = Vec::new();
        File::open(&self.path)
            .ok()?
            .take(BYTES_MAX)
            .read_to_end(&mut bytes)
            .ok()?;
        let (checksum, payload) = bytes.split_at_checked(SHA256_OUTPUT_LEN)?;
        Saved::decode(payload)
            .ok()
            .filter(|_| self.checksum(payload).as_ref() == checksum)
    }

    /// Replaces the file, unless another process has stored a newer table. `None` removes it.
    pub(super) fn store(&self, saved: Option<&Saved>) {
        let result = match (saved, self.load()) {
            (None, None) => Ok(()),
            (None, Some(_)) => fs::remove_file(&self.path),
            (Some(_), None) if !self.replaces_other_mesh && self.path.exists() => Ok(()),
            (Some(new), Some(old))
                if old.routing.root == new.routing.root && recency(&old.routing) > recency(&new.routing) =>
            {
                Ok(())
            }
            (Some(new), _) => self.replace(&new.encode_to_vec()),
        };
        if let Err(error) = result {
            tracing::info!(path = %self.path.display(), %error, "cannot store the routing table");
        }
    }

    fn replace(&self, payload: &[u8]) -> io::Result<()> {
        let mut temporary = self.path.clone().into_os_string();
        temporary.push(format!(
            ".{}-{}.new",
            std::process::id(),
            WRITES.fetch_add(1, Ordering::Relaxed)
        ));
        let content = [self.checksum(payload).as_ref(), payload].concat();
        // No sync: a call waits for this, and the checksum catches a torn file.
        api_input::file::replace(&self.path, temporary.as_ref(), &content, ReplaceOptions::UNSYNCED)
    }

    fn checksum(&self, payload: &[u8]) -> Digest {
        let ca = self.ca.as_ref().map(|ca| ca.lock().clone()).unwrap_or_default();
        digest(&SHA256, &[FORMAT, &ca, payload].concat())
    }
}
