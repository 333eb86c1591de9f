//! `meshkit-node backup`: saves a backup and archives the audit trail on a node's host, as `[backup]` says. The timer
//! from `setup` runs it.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use crate::commands::backup_job::{BackupJob, NO_CONTEXT};
use crate::commands::paths::input_file;
use crate::commands::printing::println;
use crate::config::Config;
use crate::exit::{Exit, Failure};
use crate::machine::backup_folder::BackupFolder;
use crate::machine::directory::become_owner;
use crate::machine::disk::{DataDisk, Disk as _, Thresholds};

/// Backups may share the node's disk, so they leave this many times the space free at which it refuses writes.
const RESERVE_FACTOR: u64 = 5;

/// Arguments of `meshkit-node backup`.
#[derive(Debug, Args)]
pub struct Options {
    /// The configuration file of this host's node, which must be running.
    #[arg(long, value_name = "FILE", value_parser = input_file())]
    pub config: PathBuf,
    /// Do nothing if the newest backup is younger than `backup.interval_ms`.
    #[arg(long)]
    if_due: bool,
}

/// Saves, verifies and encrypts a backup, deletes the oldest ones, and archives the audit trail.
///
/// # Errors
/// Exit 2 if the configuration names no directory, and 1 if a step fails. The latest backup then stays.
pub async fn run(options: &Options, config: &Config) -> Result<(), Failure> {
    let (Some(directory), Some(token_file)) = (&config.backup.directory, &config.backup.token_file) else {
        let why =
            "cannot save a backup: the configuration has no `backup.directory`. See `mesh manual operating/backups`";
        return Err(Failure::new(Exit::Config, why));
    };
    let folder = BackupFolder(directory);
    become_owner(directory)?;

    // The age is unknown if the clock was set back. A backup is due then.
    let age = folder.saved_at().and_then(|saved| saved.elapsed().ok());
    let is_recent = age.is_some_and(|age| age < Duration::from_millis(config.backup.interval_ms));
    let needs_backup = !(options.if_due && is_recent);
    if !needs_backup && folder.complete_at() == folder.saved_at() {
        return Ok(());
    }

    save(config, folder, token_file, needs_backup).await.map_err(|why| {
        let message = format!("cannot complete the backup in {}: {why}", directory.display());
        Failure::new(Exit::Failed, message)
    })
}

/// After a failed archive, only the archive is repeated. Further backups would replace all older ones within hours.
async fn save(config: &Config, folder: BackupFolder<'_>, token_file: &Path, needs_backup: bool) -> io::Result<()> {
    let lock = File::open(folder.0)?;
    if matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)) {
        return Err(io::Error::other("another process is saving one"));
    }

    let address = config.own_addresses().map_err(io::Error::other)?.api;
    let keep = usize::try_from(config.backup.keep).ok().and_then(NonZeroUsize::new);
    let job = BackupJob {
        folder,
        connection: vec![
            NO_CONTEXT.to_owned(),
            format!("--endpoints=https://{address}"),
            format!("--ca={}", config.tls.ca_file.display()),
            format!("--token-file={}", token_file.display()),
        ],
        recipients: &config.backup.recipients.0,
        keep: keep.unwrap_or(NonZeroUsize::MAX),
    };

    job.discard_unverified();
    make_room(config, folder)?;
    if needs_backup {
        let name = job.save().await?;
        println!("saved and verified {}", folder.0.join(name).display());
    }

    let summary = job.archive().await?;
    println!("{summary}");
    Ok(())
}

/// Deletes old backups early if the disk is nearly full. Fails, and deletes none, if that would not be enough.
fn make_room(config: &Config, folder: BackupFolder<'_>) -> io::Result<()> {
    let space = DataDisk::new(folder.0).space()?;
    let reserve_bytes = RESERVE_FACTOR * Thresholds::of(&config.storage).soft_threshold(space.total_bytes);
    let Some(in_the_way) = folder.in_the_way(space.free_bytes, reserve_bytes)? else {
        return Err(io::Error::other(format!(
            "the disk has {} MiB free, and backups leave {} MiB to the node. Free some space, or enlarge the disk",
            space.free_bytes >> 20,
            reserve_bytes >> 20
        )));
    };

    for name in in_the_way {
        fs::remove_file(folder.0.join(&name))?;
        println!("warning: deleted {name} early, because the disk is nearly full. Enlarge it, or lower `backup.keep`");
    }
    Ok(())
}
