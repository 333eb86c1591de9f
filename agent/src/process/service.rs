//! The one process of a service that takes requests.

use std::{
    collections::BTreeMap,
    fs::File,
    sync::{Arc, Weak},
    time::Duration,
};

use api_client::{
    Error, Result,
    peer::{Claim, Shard, ShardKey},
    shards::HashRange,
};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, sleep_until, timeout},
};

use super::child::Child;
use crate::{health::Check, http::client::Client, options::AgentOptions};

/// Maximum number of requests that the service works on, including those whose client has left.
const RUNNING_MAX: u32 = 30_000;
const CHECK_EVERY: Duration = Duration::from_secs(1);
const CHECK_AT_START_EVERY: Duration = Duration::from_millis(25);
/// The service is unhealthy after this many failed checks in a row.
const FAILURES_MAX: u32 = 3;

/// The shard of a request's claim, with its range if it is elastic.
type ClaimedShard = (ShardKey, Option<HashRange>);

pub(crate) struct Service {
    pub address: String,
    /// The client for health checks and hooks.
    pub client: Client,
    pub requests: Client,
    command: Vec<String>,
    check: Check,
    start_timeout: Duration,
    drain: Duration,
    /// The latest process, also while it starts.
    child: Mutex<Option<Child>>,
    state: watch::Sender<State>,
    running: Arc<Semaphore>,
    overdue: Mutex<BTreeMap<ClaimedShard, Weak<()>>>,
    /// The exit proof for later processes. It cannot be reported while this is open.
    proof: Mutex<Option<File>>,
}

#[derive(Clone, PartialEq, Eq)]
enum State {
    Starting,
    Ready,
    /// A restart has failed, for this reason.
    Failed(String),
    Stopped,
}

/// The reason why a service cannot go on.
pub(crate) enum Ending {
    Exited(u8),
    Unhealthy(String),
}

/// Marks a request as running beyond `--drain`, until it is dropped.
pub(crate) struct Overdue {
    _count: Arc<()>,
}

impl Service {
    pub fn new(options: &AgentOptions) -> Arc<Self> {
        Arc::new(Self {
            address: options.upstream.map(|address| address.to_string()).unwrap_or_default(),
            client: Client::own(),
            requests: Client::plain(),
            command: options.command.clone(),
            check: options.health.clone(),
            start_timeout: options.start_timeout,
            drain: options.routing.drain,
            child: Mutex::default(),
            state: watch::Sender::new(State::Starting),
            running: Arc::new(Semaphore::new(RUNNING_MAX as usize)),
            overdue: Mutex::default(),
            proof: Mutex::default(),
        })
    }

    /// Starts the command, and waits until it is healthy.
    pub async fn start(&self) -> Result<()> {
        let (address, program) = (&self.address, &self.command[0]);
        if Check::Tcp.run(&self.client, address).await.is_ok() {
            let detail = format!("cannot start `{program}`: another process listens on {address}");
            return Err(Error::invalid(
                detail,
                "stop that process, or give --upstream a free port",
            ));
        }
        let unstarted = |why: String| {
            let hint = "read the command's output above, and check --upstream, --health and --start-timeout";
            Error::invalid(format!("cannot start `{program}`: {why}"), hint)
        };
        let child = Child::new(&self.command, &[]).map_err(|error| unstarted(error.to_string()))?;
        *self.child.lock() = Some(child.clone());
        if *self.state.borrow() == State::Stopped {
            return Err(unstarted("the agent is stopping".to_owned()));
        }
        let started = child.run_until(None, self.proof.lock().as_ref());
        started.map_err(|error| unstarted(error.to_string()))?;
        let deadline = Instant::now() + self.start_timeout;
        while let Err(why) = self.check.run(&self.client, address).await {
            if let Ok(code) = timeout(CHECK_AT_START_EVERY, child.exited()).await {
                return Err(unstarted(format!("it exited with code {code} before it was healthy")));
            }
            if Instant::now() >= deadline {
                return Err(unstarted(format!(
                    "it is not healthy after {:?}: {why}",
                    self.start_timeout
                )));
            }
        }
        self.change_state(State::Ready);
        Ok(())
    }

    fn change_state(&self, next: State) {
        self.state.send_modify(|state| {
            if *state != State::Stopped {
                *state = next;
            }
        });
    }

    /// Makes the exit proof wait for the service's processes too.
    pub fn share_proof(&self, proof: File) {
        if let Some(child) = &*self.child.lock() {
            child.run_until(None, Some(&proof)).ok();
        }
        *self.proof.lock() = Some(proof);
    }

    /// Returns the permit for one request, if the service is ready and has room.
    pub fn admit(&self) -> Option<OwnedSemaphorePermit> {
        let is_ready = *self.state.borrow() == State::Ready;
        is_ready.then(|| Arc::clone(&self.running).try_acquire_owned().ok())?
    }

    pub fn mark_overdue(&self, claim: &Claim) -> Overdue {
        let (mut overdue, shard) = (self.overdue.lock(), (claim.shard.clone(), claim.range));
        let count = overdue.get(&shard).and_then(Weak::upgrade).unwrap_or_else(|| {
            overdue.retain(|_, count| count.strong_count() > 0);
            Arc::default()
        });
        overdue.insert(shard, Arc::downgrade(&count));
        Overdue { _count: count }
    }

    /// Counts the overdue requests of a shard, and those of the shards that it has replaced.
    pub fn count_overdue(&self, shard: &Shard) -> usize {
        let concerns = |(key, range): &ClaimedShard| match range {
            Some(range) => key.namespace == shard.key.namespace && range.overlaps(shard.range),
            None => *key == shard.key,
        };
        let overdue = self.overdue.lock();
        let counts = overdue.iter().filter(|(claimed, _)| concerns(claimed));
        counts.map(|(_, count)| count.strong_count()).sum()
    }

    /// Replaces the process. New requests are held meanwhile, and running ones get the time of `--drain`.
    pub async fn restart(&self) -> Result<()> {
        self.change_state(State::Starting);
        drop(timeout(self.drain, self.running.acquire_many(RUNNING_MAX)).await);
        self.stop_child(self.drain).await;
        let started = self.start().await;
        started.inspect_err(|error| self.change_state(State::Failed(error.detail().to_owned())))
    }

    /// Ends the process for good. Returns its exit code once all its descendants have ended.
    pub async fn stop(&self, grace: Duration) -> u8 {
        self.change_state(State::Stopped);
        *self.proof.lock() = None;
        self.stop_child(grace).await
    }

    async fn stop_child(&self, grace: Duration) -> u8 {
        let child = self.child.lock().clone();
        match child {
            Some(child) => child.stop(grace).await,
            None => 0,
        }
    }

    pub fn is_stopped(&self) -> bool {
        *self.state.borrow() == State::Stopped
    }

    /// Waits until the process exits by itself or becomes unhealthy.
    pub async fn ending(&self) -> Ending {
        let mut states = self.state.subscribe();
        loop {
            let (state, child) = (states.borrow_and_update().clone(), self.child.lock().clone());
            match (state, child) {
                (State::Failed(why), _) => return Ending::Unhealthy(why),
                (State::Ready, Some(child)) => tokio::select! {
                    biased;
                    _ = states.changed() => {}
                    code = child.exited() => return Ending::Exited(code),
                    why = self.until_unhealthy() => return Ending::Unhealthy(why),
                },
                _ => drop(states.changed().await),
            }
        }
    }

    async fn until_unhealthy(&self) -> String {
        let (mut failures, mut next) = (0, Instant::now() + CHECK_EVERY);
        loop {
            sleep_until(next).await;
            next = Instant::now() + CHECK_EVERY;
            match self.check.run(&self.client, &self.address).await {
                Ok(()) => failures = 0,
                Err(why) if failures + 1 == FAILURES_MAX => return why,
                Err(_) => failures += 1,
            }
        }
    }
}
