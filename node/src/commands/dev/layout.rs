//! The directory of a development mesh.
//!
//! ```text
//! <dir>/.meshkit-dev         marks the directory as safe to delete; locked while in use
//! <dir>/.starting            present until the mesh is ready; the next run then needs no --fresh
//! <dir>/dev.json             everything a program needs to use the mesh, once it is ready
//! <dir>/context.toml         a context for the mesh CLI
//! <dir>/<service>.toml       a context with the service's join credential
//! <dir>/dev.pid, dev.log     with --detach: the background process and its output
//! <dir>/ca.crt, ca.key       the mesh's certificate authority
//! <dir>/jwt.pub, jwt.key     the key tokens are signed with
//! <dir>/tokens/<name>.jwt    tokens
//! <dir>/<cluster>/node-<n>/  node.toml, node.crt, node.key, node.log, data/
//! <dir>/<cluster>/context.toml  a context that names only this region
//! <dir>/witness/             witness.toml, witness.crt, witness.key, witness.log, data/
//! ```

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use crate::exit::{Exit, Failure};
use crate::machine::folders;

const MARKER: &str = ".meshkit-dev";

/// Marks a mesh that never became ready, and therefore holds no user data.
const STARTING: &str = ".starting";

/// The content of the marker file.
const MARKER_TEXT: &str = "This directory belongs to `meshkit-node dev`, which deletes it when told --fresh.\n";

/// A directory in use by a development mesh.
#[derive(Debug)]
pub struct Layout {
    root: PathBuf,
    _lock: File,
}

impl Layout {
    /// Locks and prepares the directory. It must be absent, empty, left by a failed start, or an earlier development
    /// mesh with `fresh` set.
    pub fn prepare(directory: &Path, fresh: bool) -> Result<Self, Failure> {
        let failed = |problem: &str, error: &io::Error| {
            Failure::new(Exit::Directory, format!("{}: {problem}: {error}", directory.display()))
        };
        let marker = directory.join(MARKER);
        if marker.is_file() {
            let old_lock = lock_marker(&marker, directory)?;
            if !fresh && !directory.join(STARTING).exists() {
                return Err(Failure::new(
                    Exit::Directory,
                    format!(
                        "{} holds an earlier development mesh; --fresh deletes it",
                        directory.display()
                    ),
                ));
            }
            // Delete the marker last, so that an interrupted deletion can be repeated.
            remove_contents(directory, &marker).map_err(|error| failed("cannot be emptied", &error))?;
            drop(old_lock);
        } else if !is_empty(directory).map_err(|error| failed("cannot be read", &error))? {
            return Err(Failure::new(
                Exit::Directory,
                format!(
                    "{} is neither empty nor a development mesh's directory, so it was not changed; choose another with \
                     --data-dir",
                    directory.display()
                ),
            ));
        }
        folders::create(directory).map_err(|error| failed("cannot be created", &error))?;
        let root = directory
            .canonicalize()
            .map_err(|error| failed("cannot be used", &error))?;
        let marker = root.join(MARKER);
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .open(&marker)
            .map_err(|error| failed("cannot be written", &error))?;
        file.write_all(MARKER_TEXT.as_bytes())
            .map_err(|error| failed("cannot be written", &error))?;
        drop(file);
        let lock = lock_marker(&marker, &root)?;
        File::create(root.join(STARTING)).map_err(|error| failed("cannot be written", &error))?;
        Ok(Self { root, _lock: lock })
    }

    /// Locks a directory that another process has prepared.
    pub fn adopt(directory: &Path) -> Result<Self, Failure> {
        let root = directory
            .canonicalize()
            .map_err(|error| Failure::new(Exit::Directory, format!("cannot use {}: {error}", directory.display())))?;
        let lock = lock_marker(&root.join(MARKER), &root)?;
        Ok(Self { root, _lock: lock })
    }

    /// Records that the mesh is ready. From now on, only `--fresh` deletes it.
    pub fn mark_ready(&self) -> Result<(), Failure> {
        let file = self.file(STARTING);
        std::fs::remove_file(&file)
            .map_err(|error| Failure::new(Exit::Directory, format!("cannot remove {}: {error}", file.display())))
    }

    /// Returns the path of an entry directly in the root.
    pub fn file(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Creates a directory that only its owner can access.
    pub fn create_directory(&self, directory: &Path) -> Result<(), Failure> {
        folders::create(directory).map_err(|error| {
            Failure::new(
                Exit::Directory,
                format!("cannot create {}: {error}", directory.display()),
            )
        })
    }
}

fn lock_marker(marker: &Path, directory: &Path) -> Result<File, Failure> {
    let failed = |error: io::Error| Failure::new(Exit::Directory, format!("cannot lock {}: {error}", marker.display()));
    let file = File::open(marker).map_err(failed)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(Failure::new(
            Exit::Directory,
            format!(
                "{} is in use by a running development mesh; stop it first",
                directory.display()
            ),
        )),
        Err(error) => Err(failed(error.into())),
    }
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    match std::fs::read_dir(directory) {
        Ok(mut entries) => {
            Ok(entries.all(|entry| entry.is_ok_and(|entry| folders::belongs_to_file_system(&entry.file_name()))))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

fn remove_contents(directory: &Path, marker: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if path == marker || folders::belongs_to_file_system(&entry.file_name()) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(&path)?;
        } else {
            std::fs::remove_file(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_absent_empty_and_own_directories_are_used() {
        let dir = tempfile::tempdir().unwrap();
        let ours = dir.path().join("mesh");
        let used = Layout::prepare(&ours, false).unwrap();
        std::fs::write(ours.join("left-over"), "x").unwrap();
        let busy = Layout::prepare(&ours, true).unwrap_err();
        assert!(busy.message.contains("running development mesh"), "{busy}");
        used.mark_ready().unwrap();
        drop(used);
        assert!(Layout::prepare(&ours, false).unwrap_err().message.contains("--fresh"));
        drop(Layout::prepare(&ours, true).unwrap());
        assert!(!ours.join("left-over").exists());

        let foreign = dir.path().join("home");
        std::fs::create_dir(&foreign).unwrap();
        std::fs::write(foreign.join("thesis"), "x").unwrap();
        assert_eq!(Layout::prepare(&foreign, true).unwrap_err().exit, Exit::Directory);
        assert!(foreign.join("thesis").exists());
    }
}
