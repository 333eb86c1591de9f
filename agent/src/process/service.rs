//! The one process of a service that takes requests.

mod staleness;

use std::{
    fs::File,
    sync::{Arc, OnceLock},
    time::Duration,
};

use agent_keeper::{Child, Program};
use agent_relay::{
    Backend, Backends, OwnedKey,
    custody::{ALL, Custody, Gate, Purpose},
};
use api_client::{Error, Result, peer::Member};
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    memory::{Mark, Memory},
    unsaved::{describe_failed_stop, report_unsaved},
    upstream::{Ending, Upstream, Upstreams},
};
use crate::{
    health::{Check, Sickness},
    options::{AgentOptions, Cache},
    telemetry::{self, Figures},
};

pub(crate) struct Service {
    pub upstream: Arc<Upstream>,
    pub(super) custody: Arc<Custody>,
    /// Present under `--cache restart`.
    memory: Option<Mutex<Memory>>,
    /// The mark of a shard without requests.
    idle_mark: Mark,
    /// Keeps requests from a process that may have to be killed. See [`staleness`].
    suspension: watch::Sender<Option<Gate>>,
    /// Set once the peer has joined.
    pub member: OnceLock<Member>,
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

impl Backends for Service {
    fn find(&self, key: Option<OwnedKey<'_>>) -> Backend {
        if let Some((memory, key)) = self.memory.as_ref().zip(key) {
            memory
                .lock()
                .touch(&key.claim.shard.namespace, key.hash, key.claim.range);
        }
        Upstream::backend(self.is_ready().then_some(&self.upstream))
    }
}

impl Upstreams for Service {
    fn telemetry(&self) -> Figures {
        telemetry::sum([&self.upstream.telemetry])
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
            suspension: watch::Sender::new(None),
            member: OnceLock::new(),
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
        let (address, program) = (&self.upstream.way.address, &self.command[0]);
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
        let program = Program {
            command: self.command.clone(),
            ..Program::default()
        };
        let child = Child::new(&program).map_err(|error| unstarted(error.to_string()))?;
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

    /// Ends the process, and returns its exit code. It gets `SIGTERM` only if it may still save what it remembers.
    pub(super) async fn end_process(&self) -> u8 {
        self.change_state(State::Starting);
        let _terminating = self.terminating.lock().await;
        let Some(child) = self.child.lock().clone() else {
            return 0;
        };

        let code = match child.exited().now_or_never() {
            Some(code) => code,
            None => self.terminate(&child).await,
        };
        self.custody.on_exit(&ALL);
        self.change_memory(|memory| memory.forget(self.idle_mark));
        code
    }

    async fn terminate(&self, child: &Child) -> u8 {
        let drain = self.custody.limits.drain;
        let remembered = match &self.memory {
            Some(memory) => memory.lock().remembered().collect(),
            None => Vec::new(),
        };

        let (code, why) = tokio::select! {
            biased;
            () = self.until_stale() => {
                tracing::warn!("killing the service without SIGTERM: it remembers keys that another peer may own");
                let why = "the service was killed without SIGTERM, because it remembered keys that another peer may own";
                (child.stop(Duration::ZERO).await, Some(why.to_owned()))
            }
            code = child.stop(drain) => (code, describe_failed_stop("the service", drain, code)),
        };

        // Any other service has saved before its shards stopped.
        let may_have_changes = self.custody.limits.exits_first && !remembered.is_empty();
        if may_have_changes && let Some((why, member)) = why.zip(self.member.get()) {
            report_unsaved(member, &self.custody.namespace, &remembered, &why).await;
        }
        code
    }

    /// Starts the next process after [`Service::end_process`]. A failure ends the agent.
    pub(super) async fn start_again(&self) -> Result<()> {
        let started = self.start().await;
        started.inspect_err(|error| self.change_state(State::Failed(error.detail().to_owned())))
    }

    /// Restarts the service after its running requests. The caller holds `restarting`.
    pub(super) async fn replace_process(&self) -> Result<()> {
        let gate = self.custody.add_gate(ALL, Purpose::Stop);
        gate.drained().await;
        self.end_process().await;
        self.start_again().await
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

    pub fn is_ready(&self) -> bool {
        *self.state.borrow() == State::Ready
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
