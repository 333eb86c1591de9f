//! `meshkit-node kubernetes backup`: saves backups into a folder, and keeps the newest.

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
use crate::commands::backup::{MESH_TIMEOUT, new_name};
use crate::commands::mesh;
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
    loop {
        let saved = BackupFolder(&options.folder).saved_at();
        set_saved(
            saved
                .and_then(|saved| saved.duration_since(UNIX_EPOCH).ok())
                .unwrap_or_default(),
        );
        let age = saved.and_then(|saved| saved.elapsed().ok());
        if let Some(wait) = age.and_then(|age| options.every.checked_sub(age)) {
            set_ready(&options.state_dir, true)?;
            tokio::time::sleep(wait).await;
        }
        let result = save(options).await;
        set_ready(&options.state_dir, result.is_ok())?;
        retry = match &result {
            Ok(_) => RETRY.first,
            Err(_) => RETRY.after(retry).min(options.every.max(RETRY.first)),
        };
        progress.report(&result.map_or_else(|why| why, |name| format!("saved and verified {name}")));
        tokio::time::sleep(retry).await;
    }
}

/// Saves and verifies a backup, and returns its name.
async fn save(options: &Options) -> Result<String, String> {
    let name = new_name();
    let folder = BackupFolder(&options.folder);
    let file = folder.unverified().display().to_string();
    let cluster = format!("--in-cluster={}", options.cluster);
    let arguments = ["backup", "save", &file, &cluster, "--force", "--reason=scheduled"];
    let failed = |error: io::Error| format!("cannot rotate the backups in {}: {error}", options.folder.display());
    // `keep` may have been lowered, and an earlier attempt may have left its file.
    folder.trim(options.keep).map_err(failed)?;
    std::fs::remove_file(&file).ok();
    while let Err(why) = mesh::run(&arguments, MESH_TIMEOUT).await {
        let is_full = [Errno::NOSPC, Errno::DQUOT]
            .iter()
            .any(|errno| why.contains(&io::Error::from(*errno).to_string()));
        let is_own_volume = why.contains(&file);
        if !is_full || !is_own_volume {
            return Err(why);
        }

        let oldest = folder.older_backups().map_err(failed)?.pop().ok_or(why)?;
        std::fs::remove_file(options.folder.join(&oldest)).map_err(failed)?;
        println!("warning: deleted {oldest} early, because the volume is full. Enlarge it, or lower `backup.keep`");
    }
    mesh::run(&["backup", "verify", &file], MESH_TIMEOUT).await?;
    folder.rotate(&name, options.keep).map_err(failed)?;
    Ok(name)
}
