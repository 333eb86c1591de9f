//! The local folders of one agent or command. Nothing in them is needed after its end.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use api_client::Result;
use tokio::runtime::Handle;

use crate::errors::on_disk;

const PREFIX: &str = "meshkit-databases-";

/// A private folder, which stays locked for as long as its process runs.
pub(crate) struct Home {
    path: PathBuf,
    _lock: File,
    folders_made: AtomicU64,
}

impl Home {
    /// Creates a home in `parent`, and removes the homes that killed processes have left there. It blocks.
    pub fn create(parent: &Path) -> Result<Self> {
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
            let parent = parent.canonicalize()?;
            remove_abandoned(&parent)?;

            // It gets its name only once it is locked, or another process could take it for abandoned.
            let name = format!("{PREFIX}{:08x}", rand::random::<u32>());
            let unnamed = parent.join(format!(".{name}"));
            DirBuilder::new().mode(0o700).create(&unnamed)?;
            let lock = File::open(&unnamed)?;
            lock.lock()?;
            let path = parent.join(name);
            fs::rename(&unnamed, &path)?;

            io::Result::Ok(Self {
                path,
                _lock: lock,
                folders_made: AtomicU64::new(0),
            })
        };
        create().map_err(|error| on_disk("create a folder in", parent, &error))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a place for a new folder, which the caller creates.
    pub fn scratch(&self) -> Scratch {
        let number = self.folders_made.fetch_add(1, Ordering::Relaxed);
        Scratch(self.path.join(number.to_string()))
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.path).ok();
    }
}

fn remove_abandoned(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent)?.flatten() {
        let is_home = entry.file_name().to_string_lossy().starts_with(PREFIX);
        if is_home && File::open(entry.path()).is_ok_and(|folder| folder.try_lock().is_ok()) {
            fs::remove_dir_all(entry.path()).ok();
        }
    }
    Ok(())
}

/// A folder that is removed in the background when this is dropped.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || fs::remove_dir_all(path));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn home_of_a_killed_process_is_removed_and_a_living_one_stays() {
        let parent = tempfile::tempdir().unwrap();
        let abandoned = parent.path().join("meshkit-databases-0badf00d/7");
        fs::create_dir_all(&abandoned).unwrap();

        let first = Home::create(parent.path()).unwrap();
        let _second = Home::create(parent.path()).unwrap();
        assert!(first.path.exists() && !abandoned.exists());
    }
}
