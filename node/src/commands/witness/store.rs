//! The witness's state file. `replication::witness` defines and checksums its content.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use futures::FutureExt;
use futures::future::BoxFuture;
use replication::witness::Store;
use tokio::sync::SetOnce;
use tokio::task::spawn_blocking;

use crate::certs::files::{self, Secrecy};
use crate::exit::{Exit, Failure};
use crate::machine::directory;

/// A locked data directory with one file, which is replaced atomically and synced.
pub struct StateFile {
    path: PathBuf,
    write_error: SetOnce<String>,
    _lock: File,
}

impl StateFile {
    /// Creates the directory if it is missing, and locks it.
    pub fn open(data_dir: &Path) -> Result<Self, Failure> {
        let lock = directory::lock(data_dir)?;
        Ok(Self {
            path: data_dir.join("WITNESS"),
            write_error: SetOnce::new(),
            _lock: lock,
        })
    }

    /// Resolves once a write has failed. The state on disk is then unknown, so the witness must stop.
    pub async fn failure(&self) -> Failure {
        let error = self.write_error.wait().await;
        Failure::new(Exit::Disk, format!("cannot write {}: {error}", self.path.display()))
    }
}

impl Store for StateFile {
    fn load(&self) -> BoxFuture<'_, io::Result<Option<Vec<u8>>>> {
        // This blocks, but only before the witness serves.
        let bytes = match std::fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        };
        std::future::ready(bytes).boxed()
    }

    fn save(&self, bytes: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        let path = self.path.clone();
        async move {
            let written = spawn_blocking(move || files::replace(&path, &bytes, Secrecy::Secret)).await?;
            // Only the first error is kept.
            written.inspect_err(|error| drop(self.write_error.set(error.to_string())))
        }
        .boxed()
    }
}
