//! One run of a key's process, from the key's first request to the exit.

use std::{
    future::pending,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use agent_keeper::Child;
use agent_relay::Socket;
use agent_store::{ErrorKind, KeyFolder, KeyName};
use api_client::peer::{Claim, Member};
use futures::{FutureExt as _, future::OptionFuture};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use prometheus_client::metrics::gauge::Gauge;
use tokio::{
    sync::{Notify, SemaphorePermit},
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{KeyRefusal, Keys, storage::explain, table::Id};
use crate::{
    options::{FOLDER_PLACEHOLDER, KEY_PLACEHOLDER},
    process::{
        launcher::{Job, Run, STABLE_AFTER, START_TURN_MAX},
        pool::StopOrders,
        upstream::{Ending, Upstream},
    },
};

/// `EX_NOINPUT` of `sysexits.h`. A command that exits with it before it is healthy says that its key does not exist.
const ABSENT: u8 = 66;
/// The time for which a new key looks for an idle one, and the interval at which it does.
const LOOK_FOR_ROOM_MIN: Duration = Duration::from_secs(1);
const LOOK_FOR_ROOM_EVERY: Duration = Duration::from_millis(20);
/// A process that exits with 0 after this long has gone to sleep by itself. A sooner exit is a failure, and so is backed off.
const AWAKE_MIN: Duration = Duration::from_secs(1);
/// The interval at which the health checks of a key ask if they are still needed.
const CHECKS_REVIEWED_EVERY: Duration = Duration::from_secs(1);
/// The agent has a socket to each process's keeper, a share in the exit proof, and the reservation of a port.
const DESCRIPTORS: usize = 3;
/// For a folder, the agent also has that folder, its lock, a snapshot's blocks, and a socket to the store.
const DESCRIPTORS_OF_FOLDER: usize = 4;
/// The characters that a segment of a URL's path needs escaped.
const ESCAPED_IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The parts of a healthy process that its requests need.
pub(super) struct Server {
    pub upstream: Arc<Upstream>,
    pub has_visit: Notify,
}

pub(super) struct KeyProcess {
    keys: Arc<Keys>,
    id: Id,
    key: Vec<u8>,
    name: KeyName,
    claim: Claim,
    job: Job,
}

#[derive(Default)]
struct KeyRun<'a> {
    run: Run,
    folder: Option<KeyFolder>,
    room: Option<Room<'a>>,
    awake_since: Option<Instant>,
}

/// One of the `--max-keys` places for a process.
struct Room<'a> {
    _permit: SemaphorePermit<'a>,
    _descriptors: Vec<Socket>,
    awake_keys: &'a Gauge,
}

impl Drop for Room<'_> {
    fn drop(&mut self) {
        self.awake_keys.dec();
    }
}

impl KeyProcess {
    pub fn new(keys: &Arc<Keys>, member: &Member, id: Id, name: KeyName, claim: Claim) -> Self {
        let key = name.key();
        let (_, run_number) = id;
        // Two runs can share a token, and a write of the first can arrive late. So the run's number follows the token.
        let fence = format!("{}{run_number:020}", claim.token.fence());
        let custody = &keys.launcher.custody;
        let job = Job {
            member: member.clone(),
            placeholders: vec![
                (KEY_PLACEHOLDER, name.as_str().to_owned()),
                ("{namespace}", custody.namespace.clone()),
            ],
            variables: vec![
                ("MESH_NAMESPACE", custody.namespace.clone()),
                ("MESH_KEY_NAME", name.as_str().to_owned()),
                ("MESH_KEY_IN_URL", percent_encode(&key, ESCAPED_IN_URL).to_string()),
                ("MESH_FENCING_TOKEN", claim.token.to_string()),
                ("MESH_FENCE", fence.clone()),
            ],
            needs_lease: custody.is_exclusive,
            gate: None,
            fence: fence.parse().ok(),
        };

        Self {
            keys: Arc::clone(keys),
            id,
            key,
            name,
            claim,
            job,
        }
    }

    pub async fn run(self, mut orders: StopOrders) {
        let mut current = KeyRun::default();
        let setback = tokio::select! {
            biased;
            _ = orders.grace() => None,
            served = self.serve(&mut current) => served.err(),
        };
        let was_idle = !self.keys.table.lock().mark_stopping(self.id);
        let awake_for = current.awake_since.map(|since| since.elapsed());

        let mut unsaved = None;
        if setback.is_some() {
            current.run.kill().await;
        } else {
            unsaved = self
                .keys
                .launcher
                .stop(&current.run, &mut orders, "a key's process")
                .await;
        }
        if let Some(folder) = current.folder.take() {
            unsaved = self.store_last_changes(folder, &mut orders).await.or(unsaved);
        }
        drop(current);

        let setback = if self.is_owned() { setback } else { None };
        if awake_for.is_some() && setback.is_none() {
            tracing::info!(key = self.name.as_str(), was_idle, "the key is asleep");
        }
        match &unsaved {
            // Its next run may still work.
            Some(why) => self.leave_table(Some(KeyRefusal::Failed(why.clone())), true),
            None => self.leave_table(setback, awake_for >= Some(STABLE_AFTER)),
        }
        if let Some(why) = unsaved {
            let (hash, _) = self.id;
            let namespace = &self.keys.launcher.custody.namespace;
            self.keys
                .unsaved
                .report(&self.job.member, namespace, hash, &why, was_idle)
                .await;
        }
    }

    /// Returns the reason why they are not stored. A run that has lost its key drops them, because no client has seen them.
    async fn store_last_changes(&self, folder: KeyFolder, orders: &mut StopOrders) -> Option<String> {
        let launcher = &self.keys.launcher;
        // A stop that the next owner does not wait for is a kill.
        let (leases, member) = (Arc::clone(launcher), self.job.member.clone());
        let is_awaited = Arc::new(move || !leases.leased(&member).may_have_expired());
        let error = tokio::select! {
            biased;
            () = orders.until_kill() => return None,
            finished = folder.finish(launcher.options.routing.drain, is_awaited) => finished.err()?,
        };
        launcher.failure_code.fetch_max(1, Ordering::Relaxed);
        Some(explain(&error))
    }

    /// Returns false if the process may have been killed because the key is no longer served here.
    fn is_owned(&self) -> bool {
        let launcher = &self.keys.launcher;
        let member = &self.job.member;
        let may_have_expired = self.job.needs_lease && launcher.leased(member).may_have_expired();
        !may_have_expired && member.claim_in(&launcher.custody.namespace, &self.key).is_some()
    }

    fn leave_table(&self, setback: Option<KeyRefusal>, was_stable: bool) {
        if let Some(KeyRefusal::Failed(why) | KeyRefusal::NoStore(why)) = &setback {
            self.keys.reporter.metrics.key_failures.inc();
            tracing::warn!(key = self.name.as_str(), why, "the key's process has failed");
        }

        let mut table = self.keys.table.lock();
        if let Some(setback) = setback {
            table
                .setbacks
                .add(self.name.as_str(), setback, was_stable, Instant::now());
        }
        table.remove(self.id);
    }

    /// Starts the command, and watches it until it ends by itself or fails.
    async fn serve<'a>(&'a self, current: &mut KeyRun<'a>) -> Result<(), KeyRefusal> {
        let (child, upstream) = self.start(current).await?;
        if let Some(folder) = &mut current.folder {
            folder.begin_serving(child.processes()).await.map_err(failed)?;
        }

        let server = Arc::new(Server {
            upstream,
            has_visit: Notify::new(),
        });
        let now = *current.awake_since.insert(Instant::now());
        self.keys.table.lock().mark_awake(self.id, Arc::clone(&server), now);
        tracing::info!(
            key = self.name.as_str(),
            address = server.upstream.way.address,
            "the key is awake"
        );

        // A process counts as much as an open stream, or the rebalancer would not see its memory.
        let mut load = self.job.member.begin(&self.claim, 0);
        load.becomes_stream();
        load.excuse();

        let ending = tokio::select! {
            ending = self.ending(&child, &server) => ending,
            Some(error) = OptionFuture::from(current.folder.as_mut().map(KeyFolder::failure)) => {
                return Err(failed(error));
            }
        };
        match ending {
            Ending::Exited(0) if now.elapsed() >= AWAKE_MIN => Ok(()),
            ending => Err(KeyRefusal::Failed(ending.to_string())),
        }
    }

    async fn start<'a>(&'a self, current: &mut KeyRun<'a>) -> Result<(Child, Arc<Upstream>), KeyRefusal> {
        // An idle key gives way only to a start whose turn has come. Otherwise a flood of new keys would stop them all at once.
        let launcher = &self.keys.launcher;
        let search_until = Instant::now() + LOOK_FOR_ROOM_MIN + launcher.options.settle;
        let mut turn = launcher.turns.acquire().await.ok();
        let mut room = pin!(self.take_room(search_until));
        current.room = Some(match timeout(START_TURN_MAX, &mut room).await {
            Ok(room) => room?,
            Err(_) => {
                turn = None;
                room.await?
            }
        });

        self.keys.table.lock().mark_starting(self.id);
        let mut job = self.job.clone();
        if let Some(storage) = &self.keys.storage {
            // A restore mostly waits for the store, and a slow one must not delay the starts of other keys.
            drop(turn);
            let folder = storage.wake(&job.member, &self.name, &self.keys.reporter).await;
            let folder = current.folder.insert(folder.map_err(failed)?);
            job.placeholders
                .push((FOLDER_PLACEHOLDER, folder.path().to_string_lossy().into_owned()));
            job.gate = Some(folder.gate());
            turn = launcher.turns.acquire().await.ok();
        }

        self.keys.reporter.metrics.key_starts.inc();
        let started = launcher.start_server(&job, &mut current.run, turn).await;
        started.map_err(|why| match current.run.child.as_ref().and_then(Child::exit_code) {
            Some(ABSENT) => KeyRefusal::Absent,
            Some(_) | None => KeyRefusal::Failed(why),
        })
    }

    /// Waits for a place. If none is free, the key that has been idle longest gives up its own.
    /// Fails if no key is idle now, or by `search_until`.
    async fn take_room(&self, search_until: Instant) -> Result<Room<'_>, KeyRefusal> {
        let options = &self.keys.launcher.options;
        let make_room = async {
            let stop_idle_key = async {
                while !self.keys.table.lock().stop_longest_idle(Instant::now(), options.settle) {
                    sleep(LOOK_FOR_ROOM_EVERY).await;
                }
            };
            if timeout_at(search_until, stop_idle_key).await.is_ok() {
                pending().await
            }
        };
        let permit = tokio::select! {
            biased;
            permit = self.keys.room.acquire() => permit.map_err(|_| KeyRefusal::NoRoom)?,
            () = make_room => return Err(KeyRefusal::NoRoom),
        };

        let count = DESCRIPTORS + options.store.as_ref().map_or(0, |_| DESCRIPTORS_OF_FOLDER);
        let descriptors: Option<Vec<_>> = (0..count).map(|_| Socket::incoming()).collect();
        let too_many = "cannot start it: the agent has reached its limit of open files; raise `ulimit -n`";
        let _descriptors = descriptors.ok_or_else(|| KeyRefusal::Failed(too_many.to_owned()))?;
        let awake_keys = &self.keys.reporter.metrics.awake_keys;
        awake_keys.inc();
        Ok(Room {
            _permit: permit,
            _descriptors,
            awake_keys,
        })
    }

    /// Waits until the process exits or becomes unhealthy. An idle one gets no health checks, so it costs no CPU time.
    async fn ending(&self, child: &Child, server: &Server) -> Ending {
        // A stall of one key is none of its shard.
        let on_stall = |_| {};
        loop {
            tokio::select! {
                ending = server.upstream.ending(child, &on_stall).boxed() => return ending,
                () = self.until_at_rest(server) => {}
            }
            tokio::select! {
                code = child.exited() => return Ending::Exited(code),
                () = server.has_visit.notified() => {}
            }
        }
    }

    /// A process whose clients have given up is not at rest, because it may hang.
    async fn until_at_rest(&self, server: &Server) {
        loop {
            sleep(CHECKS_REVIEWED_EVERY).await;
            // A later visit must wake the checks again, and an earlier one must not.
            server.has_visit.notified().now_or_never();
            if self.keys.table.lock().count_visits(self.id) == 0 && !server.upstream.way.progress.owes_response() {
                return;
            }
        }
    }
}

fn failed(error: agent_store::Error) -> KeyRefusal {
    match error.kind() {
        ErrorKind::Store => KeyRefusal::NoStore(explain(&error)),
        _ => KeyRefusal::Failed(explain(&error)),
    }
}
