//! A temporary copy of a node's stores, for a dry run.
//!
//! Opening a store writes to it: it truncates a torn journal, and turns the journal into tables. A dry run opens this
//! copy instead, so it sees what the real command would, and the data directory stays as it is.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use raft::engine::Store;
use tempfile::TempDir;

use super::{check_owner, directory_failure, io_failure, read_marker, refuse_unfinished, take_lock};
use crate::config::Config;
use crate::exit::{Exit, Failure};

/// The copy, which is removed when this is dropped.
#[derive(Debug)]
pub struct ScratchCopy {
    original: PathBuf,
    folder: TempDir,
    /// Keeps the node from starting, and from deleting the tables that the copy links to.
    _lock: Option<File>,
}

impl ScratchCopy {
    /// Copies the stores of a stopped node into the system's temporary folder.
    ///
    /// # Errors
    /// As [`super::DataDirectory::open_existing`]. Exit 1 if the copy cannot be written.
    pub fn of(config: &Config) -> Result<Self, Failure> {
        let path = &config.node.data_dir;
        let lock = lock_without_writing(path)?;
        refuse_unfinished(path)?;
        let marker = read_marker(path)?.ok_or_else(|| directory_failure(path, "holds no node's data"))?;
        check_owner(path, &marker, config)?;

        let folder = copy_stores(path).map_err(|error| {
            let why = format!(
                "cannot copy the journals of {} to {} for the dry run: {error}. TMPDIR selects another folder",
                path.display(),
                std::env::temp_dir().display()
            );
            Failure::new(Exit::Failed, why)
        })?;
        Ok(Self {
            original: path.clone(),
            folder,
            _lock: lock,
        })
    }

    /// Returns the folder that has the copied stores.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Makes a failure name the node's files instead of their copies.
    pub fn with_original_paths(&self, failure: Failure) -> Failure {
        let message = failure
            .message
            .replace(&*self.path().to_string_lossy(), &self.original.to_string_lossy());
        Failure { message, ..failure }
    }
}

/// Returns `None` if there is no lock file, which a running node would have.
fn lock_without_writing(path: &Path) -> Result<Option<File>, Failure> {
    match File::open(path.join("LOCK")) {
        Ok(file) => take_lock(path, &file).map(|()| Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_failure(path, "cannot open LOCK", &error)),
    }
}

fn copy_stores(path: &Path) -> io::Result<TempDir> {
    let path = std::path::absolute(path)?;
    let folder = tempfile::tempdir()?;

    for store in [Store::Log, Store::State] {
        let original = path.join(store.as_str());
        if original.exists() {
            copy_store(&original, &folder.path().join(store.as_str()))?;
        }
    }
    Ok(folder)
}

/// Tables are the bulk of a store, and RocksDB never changes one. So the copy only links to them.
fn copy_store(original: &Path, copy: &Path) -> io::Result<()> {
    fs::create_dir(copy)?;

    for entry in fs::read_dir(original)? {
        let entry = entry?;
        let from = entry.path();
        let to = copy.join(entry.file_name());
        if from.extension().is_some_and(|extension| extension == "sst") {
            symlink(from, to)?;
        } else if from.is_file() {
            fs::copy(from, to)?;
        }
    }
    Ok(())
}
