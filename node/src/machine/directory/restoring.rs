//! A data directory that a restore is writing to.
//!
//! Until the restore is complete, the directory has the file [`UNFINISHED`] and no `IDENTITY`. No node starts on it,
//! and the restore can be repeated.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::{Marker, directory_failure, io_failure, lock, new_marker, read_marker, write_marker};
use crate::certs::files::{self, Secrecy};
use crate::config::Config;
use crate::exit::Failure;
use crate::machine::folders;

/// Marks an unfinished restore.
const UNFINISHED: &str = "RESTORING";

/// The temporary name of [`UNFINISHED`] while it is being written.
const PARTIAL_UNFINISHED: &str = "RESTORING.new";

/// Entries that an unfinished restore may have left. The next restore recreates them.
const LEFTOVERS: [&str; 3] = ["log", "state", "IDENTITY"];

/// The temporary name of `IDENTITY` while it is being written.
const PARTIAL_IDENTITY: &str = "IDENTITY.new";

/// The content of [`UNFINISHED`].
const TEXT: &str = "A restore was begun here and not finished. Run `meshkit-node restore` again.\n";

/// A locked directory that is being restored. No node can start on it yet.
#[derive(Debug)]
pub struct RestoreDirectory {
    path: PathBuf,
    marker: Marker,
    _lock: File,
}

impl RestoreDirectory {
    /// Locks a directory that is empty or holds an unfinished restore.
    ///
    /// # Errors
    /// Exit 3 if it has other content or is in use.
    pub fn begin(config: &Config) -> Result<Self, Failure> {
        let path = &config.node.data_dir;
        let lock = lock(path)?;
        let unfinished = is_unfinished(path);
        if !unfinished && let Some(marker) = read_marker(path)? {
            let why = format!(
                "holds the data of node {} of cluster {} of mesh {}; restore needs an empty directory",
                marker.node, marker.cluster, marker.mesh
            );
            return Err(directory_failure(path, &why));
        }
        let unreadable = |error: io::Error| io_failure(path, "cannot be read", &error);
        for entry in std::fs::read_dir(path).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let name = entry.file_name();
            if name == "LOCK"
                || name == UNFINISHED
                || name == PARTIAL_UNFINISHED
                || folders::belongs_to_file_system(&name)
            {
                continue;
            }
            // A node that was killed during its first start leaves only this file.
            let is_partial_identity = name == PARTIAL_IDENTITY;
            let leftover = unfinished && LEFTOVERS.iter().any(|leftover| name == *leftover);
            if !(is_partial_identity || leftover) {
                let why = format!(
                    "is not empty: {} is in it; restore needs an empty directory",
                    name.display()
                );
                return Err(directory_failure(path, &why));
            }
            let leftover = entry.path();
            let removed = if leftover.is_dir() {
                std::fs::remove_dir_all(&leftover)
            } else {
                std::fs::remove_file(&leftover)
            };
            removed.map_err(|error| io_failure(path, "cannot remove the files of an unfinished restore", &error))?;
        }
        files::replace(&path.join(UNFINISHED), TEXT.as_bytes(), Secrecy::Public)
            .map_err(|error| io_failure(path, "cannot be written to", &error))?;
        Ok(Self {
            path: path.clone(),
            marker: Marker {
                founder: true,
                ..new_marker(config)?
            },
            _lock: lock,
        })
    }

    /// Returns the path of a store.
    pub fn store_path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Marks the directory as that of the restored cluster's founder. The stores must be closed and synced.
    ///
    /// # Errors
    /// Exit 5 if the directory cannot be written.
    pub fn finish(self) -> Result<(), Failure> {
        write_marker(&self.path, &self.marker)?;
        let unfinished = self.path.join(UNFINISHED);
        std::fs::remove_file(&unfinished)
            .and_then(|()| File::open(&self.path)?.sync_all())
            .map_err(|error| io_failure(&self.path, "cannot be written to", &error))
    }
}

/// Returns true if the directory holds an unfinished restore.
pub(super) fn is_unfinished(path: &Path) -> bool {
    path.join(UNFINISHED).exists()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::DataDirectory;
    use super::*;
    use crate::exit::Exit;

    fn config(dir: &Path) -> Config {
        let mut config = Config::default();
        config.node.data_dir = dir.to_owned();
        config
    }

    #[test]
    fn restore_needs_empty_directory_and_unfinished_one_cannot_be_opened() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let filling = RestoreDirectory::begin(&config).unwrap();
        std::fs::create_dir(filling.store_path("log")).unwrap();
        std::fs::write(filling.store_path("log").join("half"), "x").unwrap();
        drop(filling);
        for refused in [
            DataDirectory::open(&config).unwrap_err(),
            DataDirectory::init(&config).unwrap_err(),
        ] {
            assert_eq!(refused.exit, Exit::Directory);
            assert!(refused.message.contains("restore"), "{refused}");
        }

        let again = RestoreDirectory::begin(&config).unwrap();
        assert!(!again.store_path("log").exists());
        again.finish().unwrap();
        assert!(DataDirectory::open(&config).unwrap().marker().founder);
        let refused = RestoreDirectory::begin(&config).unwrap_err();
        assert_eq!(refused.exit, Exit::Directory);
        assert!(refused.message.contains("holds the data of node 1"), "{refused}");
    }

    #[test]
    fn interrupted_restore_can_be_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        // The restore stopped while writing its first file, for example on a full disk.
        std::fs::write(dir.path().join(PARTIAL_UNFINISHED), "A rest").unwrap();
        std::fs::write(dir.path().join(PARTIAL_IDENTITY), "meshkit-da").unwrap();
        let filling = RestoreDirectory::begin(&config).unwrap();
        assert!(!dir.path().join(PARTIAL_UNFINISHED).exists());
        // The restore stopped with a partial marker, a complete marker and the `RESTORING` file all present.
        std::fs::write(dir.path().join(PARTIAL_IDENTITY), "meshkit-da").unwrap();
        write_marker(dir.path(), &filling.marker).unwrap();
        drop(filling);
        let refused = DataDirectory::open(&config).unwrap_err();
        assert!(
            refused.exit == Exit::Directory && refused.message.contains("restore"),
            "{refused}"
        );
        RestoreDirectory::begin(&config).unwrap().finish().unwrap();
        assert!(DataDirectory::open(&config).unwrap().marker().founder);
    }

    #[test]
    fn fresh_volume_counts_as_empty_and_keeps_its_lost_and_found() {
        let users: [fn(&Config); 3] = [
            |config| drop(DataDirectory::init(config).unwrap()),
            |config| drop(DataDirectory::open(config).unwrap()),
            |config| {
                drop(RestoreDirectory::begin(config).unwrap());
                RestoreDirectory::begin(config).unwrap().finish().unwrap();
            },
        ];
        for take_into_use in users {
            let dir = tempfile::tempdir().unwrap();
            let salvaged = dir.path().join("lost+found/#12");
            std::fs::create_dir_all(&salvaged).unwrap();
            take_into_use(&config(dir.path()));
            DataDirectory::open_existing(&config(dir.path())).unwrap();
            assert!(salvaged.exists());
        }
    }

    #[test]
    fn unrelated_file_is_reported_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("thesis"), "x").unwrap();
        let refused = RestoreDirectory::begin(&config(dir.path())).unwrap_err();
        assert!(refused.message.contains("thesis is in it"), "{refused}");
        assert!(dir.path().join("thesis").exists());
    }
}
