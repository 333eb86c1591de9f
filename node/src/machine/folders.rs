//! Creates directories so that they survive a power loss, and recognises those that a file system creates.

use std::ffi::OsStr;
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Directories at the root of an unused volume: ext4, ZFS, NFS appliances, and btrfs with snapper.
const FILE_SYSTEM_ENTRIES: [&str; 4] = ["lost+found", ".zfs", ".snapshot", ".snapshots"];

/// Returns true for an entry that belongs to the file system. It does not count as content, and must not be removed.
pub(crate) fn belongs_to_file_system(name: &OsStr) -> bool {
    FILE_SYSTEM_ENTRIES.iter().any(|known| name == *known)
}

/// Creates a directory and its missing parents with mode 0700, and syncs every directory that this changes.
pub(crate) fn create(path: &Path) -> io::Result<()> {
    create_with(path, sync)
}

/// Makes a directory's entries durable. Skips a directory that is unreadable, or whose file system cannot sync it.
pub(crate) fn sync(path: &Path) -> io::Result<()> {
    let synced = File::open(path).and_then(|directory| directory.sync_all());
    synced.or_else(|error| match error.kind() {
        ErrorKind::PermissionDenied
        | ErrorKind::InvalidInput
        | ErrorKind::ReadOnlyFilesystem
        | ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}

fn create_with(path: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let path = std::path::absolute(Path::new(".").join(path))?;
    let missing = path.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    // An existing directory may come from a recent `mkdir`, so its parent is synced too.
    path.ancestors().take(missing.max(1) + 1).try_for_each(&mut sync)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn new_directories_and_their_parents_are_synced() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b/data");
        for expected in [&["a/b/data", "a/b", "a", ""][..], &["a/b/data", "a/b"]] {
            let mut synced = Vec::new();
            let record = |directory: &Path| {
                synced.push(directory.strip_prefix(root.path()).unwrap().display().to_string());
                sync(directory)
            };
            create_with(&path, record).unwrap();
            assert_eq!(synced, expected);
        }
        create_with(&path, |_| Err(io::Error::other("the disk failed"))).unwrap_err();
    }
}
