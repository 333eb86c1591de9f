//! `meshkit-node backup`: saves a backup on a node's host, as `[backup]` says. The timer from `setup` runs it.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api_input::encrypted;
use clap::Args;

use crate::commands::mesh;
use crate::commands::paths::input_file;
use crate::commands::printing::println;
use crate::config::Config;
use crate::exit::{Exit, Failure};
use crate::machine::backup_folder::BackupFolder;
use crate::machine::clock;
use crate::machine::directory::become_owner;
use crate::machine::disk::{DataDisk, Disk as _, Thresholds};

/// The longest time that `mesh` may take to save or to verify a backup.
pub(super) const MESH_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Backups may share the node's disk, so they leave this many times the space free at which it refuses writes.
const RESERVE_FACTOR: u64 = 5;
/// Keeps `mesh` from using the context of a person who runs this command by hand.
const NO_CONTEXT: &str = "--context=/dev/null";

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

/// Saves, verifies and encrypts a backup, and deletes the oldest ones.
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
    if options.if_due && age.is_some_and(|age| age < Duration::from_millis(config.backup.interval_ms)) {
        return Ok(());
    }

    let name = save(config, folder, token_file).await.map_err(|why| {
        let message = format!("cannot save a backup in {}: {why}", directory.display());
        Failure::new(Exit::Failed, message)
    })?;
    println!("saved and verified {}", directory.join(name).display());
    Ok(())
}

/// Returns the name for a backup that is saved now.
pub(super) fn new_name() -> String {
    let time = api_records::time(clock::wall().as_secs() * 1000).to_string();
    format!("{}.backup", time.replace(['-', ':'], ""))
}

/// Returns the name of the new backup.
async fn save(config: &Config, folder: BackupFolder<'_>, token_file: &Path) -> io::Result<String> {
    let lock = File::open(folder.0)?;
    if matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)) {
        return Err(io::Error::other("another process is saving one"));
    }

    let keep = usize::try_from(config.backup.keep).ok().and_then(NonZeroUsize::new);
    let keep = keep.unwrap_or(NonZeroUsize::MAX);
    // An earlier attempt may have left its file.
    fs::remove_file(folder.unverified()).ok();
    make_room(config, folder)?;

    let mut name = new_name();
    if config.backup.recipients.0.is_empty() {
        download(config, token_file, &folder.unverified()).await?;
    } else {
        // The plain file stays out of the folder, which others copy.
        let scratch = tempfile::tempdir()?;
        let plain = scratch.path().join("plain");
        download(config, token_file, &plain).await?;

        let mut encrypted = encrypted::encrypt(File::open(plain)?, &config.backup.recipients.0)?;
        let mut file = File::create(folder.unverified())?;
        io::copy(&mut encrypted, &mut file)?;
        file.sync_all()?;
        name.push_str(".age");
    }

    folder.rotate(&name, keep)?;
    Ok(name)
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

/// Saves a backup from this host's node into `file`, and verifies it.
async fn download(config: &Config, token_file: &Path, file: &Path) -> io::Result<()> {
    let file = file.display().to_string();
    let address = config.own_addresses().map_err(io::Error::other)?.api;
    let save = [
        "backup",
        "save",
        &file,
        "--reason=scheduled",
        NO_CONTEXT,
        &format!("--endpoints=https://{address}"),
        &format!("--ca={}", config.tls.ca_file.display()),
        &format!("--token-file={}", token_file.display()),
    ];
    mesh::run(&save, MESH_TIMEOUT).await.map_err(io::Error::other)?;

    let verify = ["backup", "verify", &file, NO_CONTEXT];
    mesh::run(&verify, MESH_TIMEOUT).await.map_err(io::Error::other)?;
    Ok(())
}
