//! The metrics of the backups on this host, which `meshkit-node backup` saves.
//!
//! The node reports them instead of that command, so that an alert fires even if the command never runs.

use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;

use super::vitals::gauge;
use crate::config::sections::Backup;
use crate::machine::backup_folder::BackupFolder;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct BackupMetrics {
    interval_s: u64,
    /// The time of the newest backup whose audit records were archived, in seconds since 1970. It is 0 if there is none.
    saved_s: Arc<AtomicU64>,
}

/// Exports the metrics, if this host saves backups.
pub fn register(backup: &Backup, registry: &mut Registry) {
    let Some(directory) = backup.directory.clone() else {
        return;
    };
    let saved_s = Arc::new(AtomicU64::new(0));

    // The directory may be on a network file system that hangs, so no scrape and no thread of the runtime reads it.
    let shared = Arc::downgrade(&saved_s);
    let watcher = thread::Builder::new().name("meshkit-backups".to_owned());
    if let Err(error) = watcher.spawn(move || watch(&directory, &shared)) {
        tracing::warn!(%error, "cannot watch the directory of the backups");
    }

    registry.register_collector(Box::new(BackupMetrics {
        interval_s: backup.interval_ms / 1_000,
        saved_s,
    }));
}

/// Keeps `saved_s` current, until the registry is dropped.
fn watch(directory: &Path, saved_s: &Weak<AtomicU64>) {
    while let Some(saved_s) = saved_s.upgrade() {
        let saved = BackupFolder(directory).complete_at().unwrap_or(UNIX_EPOCH);
        let seconds = saved.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        saved_s.store(seconds, Ordering::Relaxed);
        thread::sleep(CHECK_INTERVAL);
    }
}

impl Collector for BackupMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "The time between two backups";
        gauge(&mut encoder, "meshkit_backup_interval_seconds", help, self.interval_s)?;

        let help = "The time of the last verified backup";
        let saved_s = self.saved_s.load(Ordering::Relaxed);
        gauge(&mut encoder, "meshkit_backup_saved_seconds", help, saved_s)
    }
}
