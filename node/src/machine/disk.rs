//! Monitors the free space under the data directory, and manages the ballast.
//!
//! A node that runs out of space during a write must stop. To avoid that, it rejects most mutations below the soft mark. It
//! also reserves space in a file, the ballast, and deletes that file at the hard mark. This leaves room for votes,
//! committed entries, log purging and snapshots.

mod ballast;
pub mod forecast;
mod gauge;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raft::{Health, Threads};

pub use gauge::{BallastAction, Thresholds};

/// The size and free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Bytes that this process may still write.
    pub free_bytes: u64,
    /// Total size in bytes.
    pub total_bytes: u64,
}

/// A disk on which space can be reserved.
pub trait Disk: Send + Sync + 'static {
    /// Measures the space.
    ///
    /// # Errors
    /// The file system cannot be queried.
    fn space(&self) -> io::Result<Space>;

    /// Returns the number of reserved bytes.
    fn reserved_bytes(&self) -> u64;

    /// Resizes the reserve; 0 releases it. A large reserve may take several calls.
    ///
    /// # Errors
    /// The disk is full or fails. The reserve is then unchanged or removed.
    fn reserve(&self, bytes: u64) -> io::Result<()>;
}

/// The disk of a data directory.
#[derive(Debug)]
pub struct DataDisk {
    directory: PathBuf,
    ballast: PathBuf,
}

impl DataDisk {
    /// Returns the disk that holds `directory`.
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            ballast: directory.join(ballast::NAME),
        }
    }
}

impl Disk for DataDisk {
    fn space(&self) -> io::Result<Space> {
        let stats = rustix::fs::statvfs(&self.directory)?;
        Ok(Space {
            free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
            total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
        })
    }

    fn reserved_bytes(&self) -> u64 {
        ballast::reserved_bytes(&self.ballast)
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        ballast::set(&self.ballast, bytes)
    }
}

/// Measures the space once, then releases or creates the reserve as needed. Blocks.
pub fn check_space(disk: &dyn Disk, marks: &Thresholds, health: &Health) {
    let space = match disk.space() {
        Ok(space) => space,
        Err(error) => {
            tracing::warn!(%error, "cannot measure free disk space");
            return;
        }
    };
    let previous = health.disk();
    let (status, reserve) = gauge::evaluate(
        marks,
        space,
        disk.reserved_bytes(),
        previous.is_some_and(|previous| previous.is_low),
    );
    if status.is_low != previous.is_some_and(|previous| previous.is_low) {
        let (free, mark) = (status.free_bytes, status.min_free_bytes);
        if status.is_low {
            tracing::warn!(
                free,
                mark,
                "disk nearly full: rejecting most mutations and giving up leadership"
            );
        } else {
            tracing::info!(free, mark, "disk space recovered");
        }
    }
    health.set_disk(status);
    let resized = match reserve {
        BallastAction::Keep => Ok(()),
        BallastAction::Release => {
            tracing::warn!(free = space.free_bytes, "disk full: releasing the ballast");
            disk.reserve(0)
        }
        BallastAction::Resize => disk.reserve(marks.ballast_bytes),
    };
    if let Err(error) = resized {
        tracing::warn!(%error, "cannot resize the ballast");
    }
}

/// Releases the reserve before the stores are opened, if the disk is below the hard mark. Blocks.
pub fn release_ballast_if_full(disk: &dyn Disk, marks: &Thresholds) {
    let Ok(space) = disk.space() else { return };
    if let (_, BallastAction::Release) = gauge::evaluate(marks, space, disk.reserved_bytes(), true) {
        tracing::warn!(free = space.free_bytes, "disk full: releasing the ballast");
        if let Err(error) = disk.reserve(0) {
            tracing::warn!(%error, "cannot release the ballast");
        }
    }
}

/// Checks the disk periodically until the task is aborted.
pub async fn monitor(
    disk: Arc<dyn Disk>,
    marks: Thresholds,
    interval: Duration,
    health: Arc<Health>,
    threads: Threads,
) {
    loop {
        let (disk, health) = (disk.clone(), health.clone());
        let work = move || check_space(&*disk, &marks, &health);
        match threads {
            Threads::Dedicated => {
                if let Err(error) = tokio::task::spawn_blocking(work).await {
                    tracing::warn!(%error, "disk check failed");
                }
            }
            Threads::Inline => work(),
        }
        tokio::time::sleep(interval).await;
    }
}
