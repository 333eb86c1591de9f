//! The sentinel: it waits for the lock of every proof file in a folder, and reports each crash.

use std::{
    collections::BTreeSet,
    fs::OpenOptions,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    file::{self, Exited},
    folder::{self, SENTINEL_LOCK},
};
use crate::{
    Client, Context, Error, Result,
    context::{Environment, Flags},
};

/// The interval between searches for new files.
const SCAN_EVERY: Duration = Duration::from_millis(200);
/// The time without any file after which a sentinel counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(3);
/// A report is retried for this long. The longest lease has expired by then.
const REPORT_WITHIN: Duration = Duration::from_secs(90);
const ATTEMPT_WITHIN: Duration = Duration::from_secs(5);
/// Each watched file takes a thread. Further files wait.
const FILES_MAX: usize = 1_000;

/// Returns the folder of this user's proof files: `MESH_RUN_DIR`, or else `/tmp/meshkit-UID`. Creates it if needed.
///
/// # Errors
/// `invalid_argument` if it cannot be created, or belongs to another user.
pub fn default_folder(environment: &Environment) -> Result<PathBuf> {
    folder::create(None, environment)
        .map_err(|error| Error::invalid(format!("cannot use {error}"), "name another folder"))
}

/// Watches the peers that keep their proof files in `folder`, and passes `log` one line per crash.
/// With `until_idle`, it returns once the folder has had no such file for 3 s.
///
/// # Errors
/// `invalid_argument` if the folder cannot be read.
pub async fn run_sentinel(folder: &Path, until_idle: bool, mut log: impl FnMut(&str)) -> Result<()> {
    let unusable = |error: io::Error| {
        let hint = "name the folder that the peers have in MESH_RUN_DIR, and run as their user";
        Error::invalid(format!("cannot watch {}: {error}", folder.display()), hint)
    };
    let presence = folder::open(&folder.join(SENTINEL_LOCK), OpenOptions::new().create(true)).map_err(unusable)?;
    let (mut seen, mut watches, mut busy_at) = (BTreeSet::new(), JoinSet::new(), Instant::now());
    while !until_idle || busy_at.elapsed() < IDLE_AFTER {
        // Peers start no sentinel while this is locked.
        presence.try_lock_shared().ok();
        let found = BTreeSet::from_iter(folder::proofs(folder, "").map_err(unusable)?);
        seen.retain(|path| found.contains(path));
        for path in found {
            if watches.len() < FILES_MAX && seen.insert(path.clone()) {
                watches.spawn(watch(path));
            }
        }
        if !watches.is_empty() {
            busy_at = Instant::now();
        }
        tokio::select! {
            Some(Ok(Some(line))) = watches.join_next() => log(&line),
            () = sleep(SCAN_EVERY) => {}
        }
    }
    Ok(())
}

/// Waits for the end of a file's process. Returns a line for the log if it has crashed.
async fn watch(path: PathBuf) -> Option<String> {
    let (file, (sender, locked)) = (file::open(&path).ok()?, oneshot::channel());
    let wait = move || sender.send(file.lock().map(|()| file)).ok();
    // Tokio's blocking pool would keep the program from exiting.
    std::thread::Builder::new().spawn(wait).ok()?;
    let exited = Exited::read(path, locked.await.ok()?.ok()?)?;
    let (peer, result) = (&exited.identity.peer, report(&exited).await);
    exited.remove();
    Some(match result {
        Ok(()) => format!("peer {peer} has exited without leaving, and the mesh knows"),
        Err(error) => format!("cannot report the exit of peer {peer}, so its lease decides: {error}"),
    })
}

async fn report(exited: &Exited) -> Result<()> {
    let flags = Flags {
        endpoints: Some(exited.identity.endpoints.join(",")),
        ca: exited.identity.ca.clone(),
        ..Flags::default()
    };
    let deadline = Instant::now() + REPORT_WITHIN;
    let client = Client::new(&Context::load(&flags, &Environment::default())?)?;
    loop {
        match exited.report(&client, Duration::ZERO, ATTEMPT_WITHIN).await {
            Err(_) if Instant::now() < deadline => sleep(SCAN_EVERY).await,
            result => return result,
        }
    }
}
