//! `meshkit-node kubernetes backup`: saves backups into a folder, and keeps the newest.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use api_server::metrics::SharedRegistry;
use prometheus_client::metrics::gauge::Gauge;
use rustix::io::Errno;
use statemachine::Backoff;

use super::mesh;
use super::progress::{Progress, set_ready};
use crate::commands::printing::println;
use crate::exit::Failure;
use crate::machine::{clock, folders};
use crate::telemetry::metrics_listener;

/// The link to the newest backup.
const LATEST: &str = "latest";
/// The name of a backup until it is verified.
const UNVERIFIED: &str = "unverified";
/// The form of a backup's name, which is its time.
const NAME_FORM: &str = "00000000T000000Z.backup";
const MESH_TIMEOUT: Duration = Duration::from_secs(3_600);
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
        let saved = std::fs::metadata(options.folder.join(LATEST))
            .and_then(|latest| latest.modified())
            .ok();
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
    let time = api_records::time(clock::wall().as_secs() * 1000).to_string();
    let name = format!("{}.backup", time.replace(['-', ':'], ""));
    let file = options.folder.join(UNVERIFIED).display().to_string();
    let cluster = format!("--in-cluster={}", options.cluster);
    let arguments = ["backup", "save", &file, &cluster, "--force", "--reason=scheduled"];
    let folder = &options.folder;
    let failed = |error: io::Error| format!("cannot rotate the backups in {}: {error}", folder.display());
    // `keep` may have been lowered, and an earlier attempt may have left its file.
    trim(folder, options.keep).map_err(failed)?;
    std::fs::remove_file(&file).ok();
    while let Err(why) = mesh::run(&arguments, MESH_TIMEOUT).await {
        let is_full = [Errno::NOSPC, Errno::DQUOT]
            .iter()
            .any(|errno| why.contains(&io::Error::from(*errno).to_string()));
        let is_own_volume = why.contains(&file);
        let oldest = older_backups(folder)
            .map_err(failed)?
            .pop()
            .filter(|_| is_full && is_own_volume)
            .ok_or(why)?;
        std::fs::remove_file(folder.join(&oldest)).map_err(failed)?;
        println!("warning: deleted {oldest} early, because the volume is full. Enlarge it, or lower `backup.keep`");
    }
    mesh::run(&["backup", "verify", &file], MESH_TIMEOUT).await?;
    rotate(folder, &name, options.keep).map_err(failed)?;
    Ok(name)
}

/// Gives the verified backup its `name`, links it as the latest, and deletes the oldest ones beyond `keep`.
fn rotate(folder: &Path, name: &str, keep: NonZeroUsize) -> io::Result<()> {
    std::fs::rename(folder.join(UNVERIFIED), folder.join(name))?;
    let link = folder.join(format!("{LATEST}.new"));
    if link.is_symlink() {
        std::fs::remove_file(&link)?;
    }
    std::os::unix::fs::symlink(name, &link)?;
    std::fs::rename(&link, folder.join(LATEST))?;
    folders::sync(folder)?;
    trim(folder, keep)
}

fn trim(folder: &Path, keep: NonZeroUsize) -> io::Result<()> {
    let mut excess = older_backups(folder)?.into_iter().skip(keep.get() - 1);
    excess.try_for_each(|old| std::fs::remove_file(folder.join(old)))
}

/// Returns the names of all backups but the latest, newest first.
fn older_backups(folder: &Path) -> io::Result<Vec<String>> {
    let latest = std::fs::read_link(folder.join(LATEST)).unwrap_or_default();
    let mut names = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| name.replace(|letter: char| letter.is_ascii_digit(), "0") == NAME_FORM);
    names.sort_by_cached_key(|name| (Path::new(name) == latest, name.clone()));
    Ok(names.into_iter().rev().skip(1).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn rotation_keeps_the_newest_backups_and_foreign_files() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::fs::write(folder.join("by-hand.backup"), "").unwrap();
        // The last one comes after the clock was set back.
        for day in [2, 3, 4, 1] {
            std::fs::write(folder.join(UNVERIFIED), [day]).unwrap();
            let name = format!("2030010{day}T000000Z.backup");
            rotate(folder, &name, NonZeroUsize::new(2).unwrap()).unwrap();
            assert_eq!(std::fs::read(folder.join(LATEST)).unwrap(), [day]);
        }
        let entries = std::fs::read_dir(folder).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        let kept = ["20300101T000000Z.backup", "20300104T000000Z.backup"];
        assert_eq!(names, [kept[0], kept[1], "by-hand.backup", LATEST]);
    }
}
