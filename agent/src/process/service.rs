//! The one process of a service that takes requests.

use std::{fs::File, future::pending, sync::Arc, time::Duration};

use api_client::{
    Error, Result,
    peer::{Claim, Shard},
};
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

use super::{
    child::Child,
    memory::{Mark, Memory},
    upstream::{Ending, Upstream, Upstreams},
};
use crate::{
    custody::{ALL, Custody, Purpose},
    health::{Check, Sickness},
    options::{AgentOptions, Cache},
};

const STALE_CHECK_EVERY: Duration = Duration::from_secs(5);

pub(crate) struct Service {
    pub upstream: Arc<Upstream>,
    pub(super) custody: Arc<Custody>,
    /// Present under `--cache restart`.
    pub(super) memory: Option<Mutex<Memory>>,
    /// The mark of a shard without requests.
    pub(super) idle_mark: Mark,
    /// True if the service saves in the hook `/stop`, and so has nothing stale to save later.
    has_hooks: bool,
    command: Vec<String>,
    /// The latest process, also while it starts.
    child: Mutex<Option<Child>>,
    state: watch::Sender<State>,
    /// Held from the end of one process until the next is healthy.
    pub(super) restarting: Arc<tokio::sync::Mutex<()>>,
    /// Held from `SIGTERM` to the exit. Many servers take a second signal as the order not to save.
    terminating: tokio::sync::Mutex<()>,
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

impl Upstreams for Service {
    fn for_key(&self, key: Option<(&Claim, u64)>) -> Option<Arc<Upstream>> {
        if let Some((memory, (claim, hash))) = self.memory.as_ref().zip(key) {
            memory.lock().touch(&claim.shard.namespace, hash, claim.range);
        }
        (*self.state.borrow() == State::Ready).then(|| Arc::clone(&self.upstream))
    }
}

impl Service {
    pub fn new(options: &AgentOptions, custody: &Arc<Custody>) -> Arc<Self> {
        let address = options.upstream.as_ref().map(ToString::to_string);
        Arc::new(Self {
            upstream: Upstream::new(address.unwrap_or_default(), &options.health),
            custody: Arc::clone(custody),
            memory: (options.cache == Some(Cache::Restart)).then(Mutex::default),
            idle_mark: if options.announces_shards() {
                Mark::Used
            } else {
                Mark::Unused
            },
            has_hooks: options.hooks.is_some(),
            command: options.command.clone(),
            child: Mutex::default(),
            state: watch::Sender::new(State::Starting),
            restarting: Arc::default(),
            terminating: tokio::sync::Mutex::default(),
            proof: Mutex::default(),
        })
    }

    /// Starts the command, and waits until it is healthy.
    pub async fn start(&self) -> Result<()> {
        let (address, program) = (&self.upstream.address, &self.command[0]);
        if Check::Tcp.run(&self.upstream.client, address).await.is_ok() {
            let detail = format!("cannot start `{program}`: another process listens on {address}");
            return Err(Error::invalid(
                detail,
                "stop that process, or give --upstream a free port, which must differ from those of --listen and --admin",
            ));
        }
        let unstarted = |why: String| {
            let hint = "read the command's output above, and check --upstream, --health and --start-timeout";
            Error::invalid(format!("cannot start `{program}`: {why}"), hint)
        };
        let child = Child::new(&self.command, &[]).map_err(|error| unstarted(error.to_string()))?;
        match &mut *self.child.lock() {
            _ if self.is_stopped() => return Err(unstarted("the agent is stopping".to_owned())),
            latest => *latest = Some(child.clone()),
        }
        let started = child.run_until(None, self.proof.lock().as_ref());
        started.map_err(|error| unstarted(error.to_string()))?;
        self.upstream.started(&child).await.map_err(unstarted)?;
        self.change_state(State::Ready);
        Ok(())
    }

    fn change_state(&self, next: State) {
        self.state.send_modify(|state| {
            if *state != State::Stopped {
                if let Some(serving) = self.custody.serving.get() {
                    let is_down = matches!(next, State::Starting | State::Failed(_));
                    serving.report_down(is_down.then_some("the agent is restarting its service"));
                }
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

    pub(super) fn remembers(&self, shard: &Shard) -> bool {
        self.memory
            .as_ref()
            .is_some_and(|memory| memory.lock().remembers(shard))
    }

    /// Ends the process, and returns its exit code. It gets `SIGTERM` only if it may still save what it remembers.
    pub(super) async fn end_process(&self) -> u8 {
        self.change_state(State::Starting);
        let (_terminating, child) = (self.terminating.lock().await, self.child.lock().clone());
        let Some(child) = child else { return 0 };
        let code = tokio::select! {
            biased;
            code = child.exited() => code,
            () = self.until_stale() => {
                tracing::warn!("killing the service without SIGTERM: it remembers keys that another peer may own");
                child.stop(Duration::ZERO).await
            }
            code = child.stop(self.custody.limits.drain) => code,
        };
        self.custody.on_exit(&ALL);
        if let Some(memory) = &self.memory {
            memory.lock().forget(self.idle_mark);
        }
        code
    }

    async fn until_stale(&self) {
        let memory = self
            .memory
            .as_ref()
            .filter(|memory| !self.has_hooks && !memory.lock().is_blank());
        match memory.map(|memory| memory.lock().has_foreign_keys()) {
            Some(true) => {}
            Some(false) => self.custody.lease_ended().await,
            None => pending().await,
        }
    }

    /// Starts the next process after [`Service::end_process`]. A failure ends the agent.
    pub(super) async fn start_again(&self) -> Result<()> {
        let started = self.start().await;
        started.inspect_err(|error| self.change_state(State::Failed(error.detail().to_owned())))
    }

    /// Restarts the service after its running requests. The caller holds `restarting`.
    pub(super) async fn replace_process(&self) -> Result<()> {
        let gate = self.custody.add_gate(ALL, Purpose::Stop);
        gate.verdict().await;
        self.end_process().await;
        self.start_again().await
    }

    /// Replaces a process whose shards have gone to others without a move. It could never save again.
    pub async fn replace_when_stale(self: Arc<Self>) {
        let Some(memory) = self.memory.as_ref().filter(|_| self.custody.limits.exits_first) else {
            return;
        };
        let mut was_stale = false;
        while !self.is_stopped() {
            // Shards that the peer has kept through an outage start again within this pause.
            sleep(STALE_CHECK_EVERY).await;
            let _restarting = self.restarting.lock().await;
            let is_leased = self.custody.lease_ended().now_or_never().is_none();
            let is_stale = is_leased && memory.lock().has_lost_shard();
            if std::mem::replace(&mut was_stale, is_stale) && is_stale {
                tracing::info!("restarting the service, which remembers a shard that it has lost");
                self.replace_process().await.ok();
            }
        }
    }

    /// Ends the service for good. Returns its exit code once all its descendants have ended.
    pub async fn stop(&self) -> u8 {
        self.change_state(State::Stopped);
        *self.proof.lock() = None;
        self.end_process().await
    }

    pub async fn kill(&self) {
        self.change_state(State::Stopped);
        let child = self.child.lock().clone();
        if let Some(child) = child {
            child.stop(Duration::ZERO).await;
        }
        self.stop().await;
    }

    pub fn is_stopped(&self) -> bool {
        *self.state.borrow() == State::Stopped
    }

    /// Waits until the process exits by itself or becomes unhealthy.
    pub async fn ending(&self) -> Ending {
        let mut states = self.state.subscribe();
        let on_stall = |since| {
            if let Some(serving) = self.custody.serving.get() {
                serving.report_stall(None, since);
            }
        };
        loop {
            let (state, child) = (states.borrow_and_update().clone(), self.child.lock().clone());
            match (state, child) {
                (State::Failed(why), _) => return Ending::Sick(Sickness { why, responds: false }),
                (State::Ready, Some(child)) => tokio::select! {
                    biased;
                    _ = states.changed() => {}
                    ending = self.upstream.ending(&child, &on_stall) => return ending,
                },
                _ => drop(states.changed().await),
            }
        }
    }
}
