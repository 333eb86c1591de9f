//! The peer's side: it reports its predecessor, locks its own file, and keeps a sentinel running.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Arc, Weak},
    time::Duration,
};

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;
use proto::v1::JoinPeerRequest;

use super::{
    file::{Exited, Identity, LockedProof},
    folder::{self, EXTENSION, SENTINEL_LOCK},
};
use crate::{Client, Endpoint, context::Environment};

/// The time that a successor has between its report and its join.
const SUCCESSOR_KEEP_FOR: Duration = Duration::from_secs(2);
/// The time limit for the report of a process's own crash. It outlasts an election.
const OWN_REPORT_WITHIN: Duration = Duration::from_secs(4);
/// The interval between checks that a sentinel runs.
const SENTINEL_CHECK: Duration = Duration::from_secs(1);
/// The interval between checks that the file names the nodes that the peer knows.
const ENDPOINTS_CHECK: Duration = Duration::from_secs(1);
/// The pause after a sentinel could not run.
const SENTINEL_RETRY: Duration = Duration::from_secs(60);

/// The exit proof of one process.
pub(crate) struct Holder {
    client: Client,
    folder: PathBuf,
    /// The start of the file names of this process and its predecessors.
    prefix: String,
    restart_wait: Duration,
    /// False in a simulation, which plays the sentinel itself.
    pub(crate) starts_sentinel: bool,
    pub(super) held: Mutex<Option<LockedProof>>,
}

impl Holder {
    /// Returns `None`, with a warning, if there is no usable folder. The lease then decides.
    pub(crate) fn new(
        client: Client,
        request: &JoinPeerRequest,
        restart_wait: Duration,
        folder: Option<&Path>,
        environment: &Environment,
    ) -> Option<Self> {
        let folder = folder::create(folder, environment).inspect_err(warn).ok()?;
        let name = Some(&request.id)
            .filter(|id| !id.is_empty())
            .or(request.endpoints.first())?;
        let hash = digest(&SHA256, format!("{}\n{name}", request.service).as_bytes());
        Some(Self {
            client,
            folder,
            prefix: hash.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect(),
            restart_wait,
            starts_sentinel: true,
            held: Mutex::new(None),
        })
    }

    /// Reports the exit of earlier processes under this name, so that this one takes their shards over at once.
    pub(crate) async fn report_predecessors(&self) {
        let endpoints = texts(self.client.endpoints());
        for exited in Exited::all_in(&self.folder, &self.prefix) {
            if exited.identity.endpoints.iter().any(|one| endpoints.contains(one))
                && let Err(error) = exited
                    .report(&self.client, SUCCESSOR_KEEP_FOR, SUCCESSOR_KEEP_FOR)
                    .await
            {
                tracing::info!(%error, "cannot report the exit of a process under this name");
                return;
            }
        }
    }

    /// Reports this process as crashed. If that fails, frees its lock as its exit would, so that a sentinel takes over.
    ///
    /// The report comes first. If it were left to a sentinel, the peer's orderly stop could overtake it, and hide the crash.
    pub(crate) async fn report_own_crash(&self, reason: Option<&str>) {
        let Some(identity) = self.held.lock().as_ref().map(|held| held.identity.clone()) else {
            return;
        };
        let Err(error) = identity
            .report_crash(&self.client, Duration::ZERO, OWN_REPORT_WITHIN, reason)
            .await
        else {
            return self.release();
        };
        tracing::info!(%error, "cannot report the crash");
        if let Some(held) = self.held.lock().take() {
            held.unlock();
        }
    }

    pub(crate) fn duplicate(&self) -> Option<File> {
        self.held.lock().as_ref()?.lock.0.as_ref()?.try_clone().ok()
    }

    /// Locks this process's file, unless an earlier join has. A process keeps its secret when it joins again.
    pub(crate) fn hold(self: &Arc<Self>, peer: &str, secret: &str) {
        let mut held = self.held.lock();
        if held.is_some() {
            return;
        }
        let identity = Identity {
            peer: peer.to_owned(),
            secret: secret.to_owned(),
            endpoints: texts(&self.client.known_endpoints()),
            ca: self.client.ca_path().and_then(|path| std::path::absolute(path).ok()),
            restart_wait_ms: u64::try_from(self.restart_wait.as_millis()).unwrap_or_default(),
        };
        let name = format!("{}-{:016x}.{EXTENSION}", self.prefix, rand::random::<u64>());
        *held = LockedProof::create(self.folder.join(name), identity)
            .inspect_err(warn)
            .ok();
        tokio::spawn(keep_endpoints_current(Arc::downgrade(self)));
        if self.starts_sentinel {
            tokio::spawn(Arc::clone(self).keep_sentinel());
        }
    }

    /// Removes the file. Call it only after all work on the peer's shards has ended.
    pub(crate) fn release(&self) {
        if let Some(held) = self.held.lock().take() {
            held.release();
        }
    }

    async fn keep_sentinel(self: Arc<Self>) {
        let (mut child, mut has_warned) = (None, false);
        while self.held.lock().is_some() {
            let result = check_sentinel(&self.folder, &mut child);
            if let Err(error) = &result
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!(%error, "cannot run `mesh sentinel`: after a crash, shards wait for the lease; put `mesh` on the PATH");
            }
            tokio::time::sleep(if result.is_ok() { SENTINEL_CHECK } else { SENTINEL_RETRY }).await;
        }
        // The sentinel outlives this peer, and would become a zombie.
        while child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None))) {
            tokio::time::sleep(SENTINEL_CHECK).await;
        }
    }
}

/// Writes the nodes that the peer learns of into its file, until that is released. The sentinel knows no others, and
/// the configured ones may be gone after a failover or a replacement of nodes.
async fn keep_endpoints_current(holder: Weak<Holder>) {
    loop {
        tokio::time::sleep(ENDPOINTS_CHECK).await;
        let Some(holder) = holder.upgrade() else { return };
        let endpoints = texts(&holder.client.known_endpoints());

        let mut held = holder.held.lock();
        let Some(held) = held.as_mut() else { return };
        if let Err(error) = held.set_endpoints(endpoints) {
            tracing::debug!(%error, "cannot update the endpoints in the exit proof");
        }
    }
}

fn texts(endpoints: &[Endpoint]) -> Vec<String> {
    endpoints.iter().map(ToString::to_string).collect()
}

fn warn(error: &io::Error) {
    tracing::warn!(%error, "cannot keep an exit proof: after a crash, shards wait for the lease");
}

/// Starts a sentinel if none has the folder's lock. It inherits the lock as its input, so no second one starts meanwhile.
fn check_sentinel(folder: &Path, child: &mut Option<Child>) -> io::Result<()> {
    if let Some(ended) = child.as_mut().and_then(|child| child.try_wait().transpose()) {
        *child = None;
        // The status is lost in a program that reaps all its children, as the agent does.
        if let Ok(status) = ended
            && status.code().is_some_and(|code| code != 0)
        {
            return Err(io::Error::other(format!("it ended with {status}")));
        }
    }
    let lock = folder::open(&folder.join(SENTINEL_LOCK), OpenOptions::new().create(true))?;
    if child.is_none() && lock.try_lock().is_ok() {
        let log = folder::open(
            &folder.join("sentinel.log"),
            OpenOptions::new().create(true).truncate(true),
        )?;
        let own = std::env::current_exe().ok().filter(|path| path.ends_with("mesh"));
        let mut command = Command::new(own.unwrap_or_else(|| "mesh".into()));
        command.args(["sentinel", "--until-idle"]).arg(folder);
        command
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        // A signal to this process's group must not end its witness too.
        *child = Some(
            command
                .process_group(0)
                .stdin(lock)
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()?,
        );
    }
    Ok(())
}
