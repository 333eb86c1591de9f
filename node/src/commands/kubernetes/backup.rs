//! `meshkit-node kubernetes backup`: saves backups into a folder, keeps the newest, and archives the audit trail.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use api_server::metrics::SharedRegistry;
use prometheus_client::metrics::gauge::Gauge;
use rustix::io::Errno;
use statemachine::Backoff;

use super::progress::{Progress, set_ready};
use crate::commands::backup_job::BackupJob;
use crate::commands::printing::println;
use crate::exit::Failure;
use crate::machine::backup_folder::BackupFolder;
use crate::telemetry::metrics_listener;

const RETRY: Backoff = Backoff::from_secs(1, 300);

/// Arguments of `meshkit-node kubernetes backup`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The folder of the backups.
    #[arg(long, value_name = "DIR")]
    folder: PathBuf,
    /// The cluster that serves the backups.
    #[arg(long, value_name = "ID")]
    cluster: String,
    /// The time between two backups, such as 6h.
    #[arg(long, value_name = "DURATION", value_parser = api_input::duration::parse)]
    every: Duration,
    /// The number of backups to keep.
    #[arg(long, value_name = "N")]
    keep: NonZeroUsize,
    /// Encrypt all files to this public key of age; repeatable.
    #[arg(long, value_name = "KEY")]
    recipient: Vec<String>,
    /// Encrypt them to the public key in this file too. It is read before each backup.
    #[arg(long, value_name = "FILE")]
    recipient_file: Option<PathBuf>,
    /// The folder for the file `ready`, which exists unless a backup is overdue and the last attempt has failed.
    #[arg(long, value_name = "DIR")]
    state_dir: PathBuf,
    /// Serve the time of the last backup at /metrics on this address, without TLS.
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<SocketAddr>,
}

/// Runs until it is dropped. A failure does not end it, so that the backups stay readable while the mesh is down.
pub async fn run(options: &Options) -> Result<(), Failure> {
    let (mut progress, mut retry) = (Progress::default(), RETRY.first);
    let registry = SharedRegistry::default();
    let gauge = |name, help| {
        let gauge = Gauge::<i64>::default();
        registry.lock().register(name, help, gauge.clone());
        move |time: Duration| gauge.set(time.as_secs().cast_signed())
    };
    gauge("meshkit_backup_interval_seconds", "The time between two backups")(options.every);
    let set_saved = gauge("meshkit_backup_saved_seconds", "The time of the last verified backup");
    let _listener = metrics_listener::start(options.metrics, registry.clone()).await?;
    let folder = BackupFolder(&options.folder);
    loop {
        let complete_at = folder.complete_at();
        let since_epoch = complete_at.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        set_saved(since_epoch.unwrap_or_default());

        let age = folder.saved_at().and_then(|saved| saved.elapsed().ok());
        let mut time_left = age.and_then(|age| options.every.checked_sub(age));
        if complete_at == folder.saved_at()
            && let Some(wait) = time_left.take()
        {
            set_ready(&options.state_dir, true)?;
            tokio::time::sleep(wait).await;
        }

        let result = save(options, time_left.is_none()).await;
        set_ready(&options.state_dir, result.is_ok())?;
        retry = match &result {
            Ok(_) => RETRY.first,
            Err(_) => RETRY.after(retry).min(options.every.max(RETRY.first)),
        };
        progress.report(&result.unwrap_or_else(|why| format!("cannot complete the backup: {why}")));
        tokio::time::sleep(retry).await;
    }
}

/// Returns a summary. After a failed archive, only the archive is repeated, so that the older backups stay.
async fn save(options: &Options, needs_backup: bool) -> io::Result<String> {
    let mut recipients = options.recipient.clone();
    if let Some(file) = &options.recipient_file {
        let key = std::fs::read_to_string(file)
            .map_err(|error| io::Error::other(format!("cannot read {}: {error}", file.display())))?;
        recipients.push(key.trim().to_owned());
    }
    let job = BackupJob {
        folder: BackupFolder(&options.folder),
        connection: vec![format!("--in-cluster={}", options.cluster)],
        recipients: &recipients,
        keep: options.keep,
    };

    // `keep` may have been lowered.
    job.folder.trim(options.keep)?;
    if needs_backup {
        let name = with_room(&job, || job.save()).await?;
        println!("saved and verified {name}");
    }
    with_room(&job, || job.archive()).await
}

/// Repeats a step that finds the volume full, and deletes the oldest backup each time. The latest one stays.
async fn with_room<F: Future<Output = io::Result<String>>>(
    job: &BackupJob<'_>,
    step: impl Fn() -> F,
) -> io::Result<String> {
    loop {
        job.discard_unverified();
        let error = match step().await {
            Err(error) if is_volume_full(job.folder, &error) => error,
            result => return result,
        };

        let oldest = job.folder.older_backups()?.pop().ok_or(error)?;
        std::fs::remove_file(job.folder.0.join(&oldest))?;
        println!("warning: deleted {oldest} early, because the volume is full. Enlarge it, or lower `backup.keep`");
    }
}

/// Reads the error's text, because it may come from `mesh`. That text can also be about another full disk.
fn is_volume_full(folder: BackupFolder<'_>, error: &io::Error) -> bool {
    let why = error.to_string();
    let is_full = [Errno::NOSPC, Errno::DQUOT]
        .iter()
        .any(|errno| why.contains(&io::Error::from(*errno).to_string()));
    is_full && why.contains(&folder.0.display().to_string())
}
