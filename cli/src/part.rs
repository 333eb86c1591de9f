//! Output files that are written under a temporary name and renamed when complete.

use std::{
    ffi::OsString,
    fs::{File, OpenOptions, Permissions, TryLockError},
    io::{self, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use crate::failure::Failure;

/// Owner-only access, because the file holds records and the audit trail.
const MODE: u32 = 0o600;

/// An incomplete file. It is removed on drop unless it was finished, also after Ctrl-C.
pub struct PartialFile {
    file: File,
    path: PathBuf,
    target: PathBuf,
    finished: bool,
}

impl PartialFile {
    /// Creates `target.part`. Fails if `target` exists, unless `force` is set.
    pub fn create(target: &Path, force: bool) -> Result<Self, Failure> {
        if target.file_name().is_none() || target.is_dir() {
            return Err(Failure::usage(
                format!("{} is not the name of a file", target.display()),
                "name the file to write",
            ));
        }
        if !force && target.symlink_metadata().is_ok() {
            return Err(Failure::new(
                "already_exists",
                format!("{} already exists", target.display()),
                "name another file, or replace it with --force",
            ));
        }
        let mut name: OsString = target.as_os_str().to_owned();
        name.push(".part");
        let path = PathBuf::from(name);
        let opened = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(MODE)
            .open(&path);
        let file = opened.map_err(|error| io_failure(&path, "write", &error))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(Failure::new(
                    "already_exists",
                    format!("{} is being written by another `mesh`", path.display()),
                    "wait for it, or name another file",
                ));
            }
            Err(TryLockError::Error(error)) => return Err(io_failure(&path, "lock", &error)),
        }
        // Discard anything that a killed process left behind.
        file.set_len(0)
            .and_then(|()| file.set_permissions(Permissions::from_mode(MODE)))
            .map_err(|error| io_failure(&path, "write", &error))?;
        Ok(Self {
            file,
            path,
            target: target.to_owned(),
            finished: false,
        })
    }

    /// Appends to the file.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.file
            .write_all(bytes)
            .map_err(|error| io_failure(&self.path, "write", &error))
    }

    /// Syncs the file and renames it to its final name.
    pub fn finish(mut self) -> Result<(), Failure> {
        self.file
            .sync_all()
            .map_err(|error| io_failure(&self.path, "sync", &error))?;
        std::fs::rename(&self.path, &self.target).map_err(|error| io_failure(&self.target, "write", &error))?;
        self.finished = true;
        let parent = match self.target.parent() {
            Some(parent) if parent != Path::new("") => parent,
            Some(_) | None => Path::new("."),
        };
        File::open(parent)
            .and_then(|directory| directory.sync_all())
            .map_err(|error| io_failure(parent, "sync", &error))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.finished {
            // Ignore errors: the next attempt overwrites the file.
            drop(std::fs::remove_file(&self.path));
        }
    }
}

fn io_failure(path: &Path, action: &str, error: &io::Error) -> Failure {
    Failure::usage(
        format!("cannot {action} {}: {error}", path.display()),
        "name a file on a disk with free space, in a directory that you can write to",
    )
}
