//! The one process of a service, which all its keys share.
//!
//! The process outlasts the shards, so it must learn of their comings and goings (`duty`), or be replaced when one that
//! it remembers leaves (`restarts`, `staleness`). `departure` has the steps before a shard leaves.

mod departure;
mod duty;
mod hooks;
mod instance;
mod memory;
mod restarts;
mod shards_file;
mod staleness;

use std::{future::pending, path::PathBuf, sync::Arc};

use agent_relay::{
    Backend, Backends, Client, OwnedKey, Refusal,
    custody::{ALL, Custody, Gate, Purpose},
};
use api_client::{Error, Result, peer::Member};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::{departure::Departure, duty::ServiceDuty, hooks::HookSettings};
use self::{
    instance::{Instance, State},
    memory::{Mark, Memory},
};
use crate::{
    context::Context,
    driver::{Supervisor, Unstarted},
    health::{Check, Sickness},
    machine::{Reason, Unsaved},
    telemetry::Figures,
};

/// The settings of a shared process.
pub struct SharedSettings {
    /// The host and the port at which it listens.
    pub address: String,
    /// True if only a restart makes it forget a shard.
    pub forgets_by_restart: bool,
    /// True if it keeps values in memory, and no hook lets it save them.
    pub may_save_at_exit: bool,
    /// Present if it is told of its shards by requests.
    pub hooks: Option<HookSettings>,
    /// Present if it is told of its shards in a file.
    pub shards_file: Option<PathBuf>,
}

impl SharedSettings {
    /// Returns true if the service is told when a shard comes or goes, and so may load it without a request.
    fn announces_shards(&self) -> bool {
        self.hooks.is_some() || self.shards_file.is_some()
    }
}

/// The reason why a service cannot go on.
pub enum Ending {
    /// Its process has exited by itself, with this code.
    Exited(u8),
    /// Its process runs, or has failed to start again.
    Sick(Sickness),
}

/// The one process of a service.
pub struct Service {
    supervisor: Arc<Supervisor<Instance>>,
    settings: SharedSettings,
    custody: Arc<Custody>,
    /// Present if only a restart makes the process forget a shard.
    memory: Option<Mutex<Memory>>,
    /// The mark of a shard without requests.
    idle_mark: Mark,
    /// Keeps requests from a process that may have to be killed. See [`staleness`].
    suspension: watch::Sender<Option<Gate>>,
    /// Held from the end of one process until the next is healthy.
    restarting: Arc<tokio::sync::Mutex<()>>,
}

impl Backends for Service {
    fn find(&self, key: Option<OwnedKey<'_>>) -> Backend {
        if let Some((memory, key)) = self.memory.as_ref().zip(key) {
            memory
                .lock()
                .touch(&key.claim.shard.namespace, key.hash, key.claim.range);
        }

        let found = self.is_ready().then(|| self.supervisor.visit(&()).ok());
        found.flatten().unwrap_or(Backend::Refused(Refusal::NotRunning))
    }
}

impl Service {
    /// Returns a service that has no process yet.
    pub fn new(context: &Arc<Context>, settings: SharedSettings) -> Arc<Self> {
        // The process also runs before the join, and between two leases. Without a lease it only gets no requests.
        let supervisor = Supervisor::new(Instance::new(settings.address.clone()), context, None, |()| false);
        Arc::new(Self {
            supervisor,
            custody: Arc::clone(&context.custody),
            memory: settings.forgets_by_restart.then(Mutex::default),
            idle_mark: match settings.announces_shards() {
                true => Mark::Used,
                false => Mark::Unused,
            },
            suspension: watch::Sender::new(None),
            restarting: Arc::default(),
            settings,
        })
    }

    /// Starts the command, and waits until it is healthy.
    ///
    /// # Errors
    /// Another process has its address, or it does not become healthy.
    pub async fn start(&self) -> Result<()> {
        let address = &self.settings.address;
        let program = &self.supervisor.context.settings.command[0];
        if Check::Tcp.run(&Client::own(), address).await.is_ok() {
            let detail = format!("cannot start `{program}`: another process listens on {address}");
            return Err(Error::invalid(
                detail,
                "stop that process, or give --upstream a free port, which must differ from those of --listen and --admin",
            ));
        }

        let why = match self.supervisor.start(&()).await {
            Ok(()) => {
                self.change_state(State::Ready);
                return Ok(());
            }
            Err(Unstarted::Ended(Some(failure))) => failure.why.clone(),
            Err(Unstarted::Ended(None) | Unstarted::Refused(_)) => "the agent is stopping".to_owned(),
        };
        let hint = "read the command's output above, and check --upstream, --health and --start-timeout";
        Err(Error::invalid(format!("cannot start `{program}`: {why}"), hint))
    }

    /// Makes the exit proof wait for the service's processes, and begins to protect the values that they remember.
    pub fn on_join(self: &Arc<Self>, member: &Member) {
        if let Some(proof) = member.exit_proof() {
            if let Some((child, _)) = self.supervisor.process_of(&()) {
                // It fails only if the process has ended, which `ending` shows.
                child.run_until(None, Some(&proof)).ok();
            }
            *self.supervisor.role.proof.lock() = Some(proof);
        }

        tokio::spawn(Arc::clone(self).replace_when_stale());
        if self.custody.limits.exits_first && self.custody.is_exclusive {
            self.supervisor.follow_lease();
            tokio::spawn(Arc::clone(self).save_before_each_lease_ends());
        }
    }

    fn change_state(&self, next: State) {
        self.supervisor.role.state.send_modify(|state| {
            if *state != State::Stopped {
                if let Some(serving) = self.custody.serving.get() {
                    let is_down = matches!(next, State::Starting | State::Failed(_));
                    serving.report_down(is_down.then_some("the agent is restarting its service"));
                }
                *state = next;
            }
        });
    }

    /// Ends the process, and returns its exit code. It gets `SIGTERM` only if it may still save what it remembers.
    async fn end_process(&self, reason: Reason) -> u8 {
        self.change_state(State::Starting);
        let has_process = self.supervisor.process_of(&()).is_some();
        let outcomes = tokio::select! {
            biased;
            () = self.until_stale(), if has_process => {
                tracing::warn!("killing the service without SIGTERM: it remembers keys that another peer may own");
                self.supervisor.stop(.., Reason::Lost).await
            }
            outcomes = async { self.supervisor.stop(.., reason).await } => outcomes,
        };

        if let Some(unsaved) = outcomes.first().and_then(|outcome| outcome.unsaved.as_ref()) {
            self.note_unsaved(unsaved);
        }
        self.custody.on_exit(&ALL);
        self.change_memory(|memory| memory.forget(self.idle_mark));

        // After the end of the lease, the mesh is likely away.
        if reason != Reason::LeaseEnding {
            self.supervisor.context.send_reports().await;
        }
        self.supervisor.role.last_exit_code()
    }

    fn note_unsaved(&self, unsaved: &Unsaved) {
        // Any other service has saved before its shards stopped.
        let Some(memory) = self.memory.as_ref().filter(|_| self.custody.limits.exits_first) else {
            return;
        };
        let remembered = Vec::from_iter(memory.lock().remembered());
        if !remembered.is_empty() {
            let why = unsaved.describe("the service");
            tracing::error!(why, "any changes that the service had not saved are lost");
            let reports = &self.supervisor.context.unsaved;
            reports.add(&self.custody.namespace, remembered, why);
        }
    }

    /// Starts the next process after [`Service::end_process`]. A failure ends the agent.
    async fn start_again(&self) -> Result<()> {
        let started = self.start().await;
        started.inspect_err(|error| self.change_state(State::Failed(error.detail().to_owned())))
    }

    /// Restarts the service after its running requests. The caller holds `restarting`.
    async fn replace_process(&self) -> Result<()> {
        let gate = self.custody.add_gate(ALL, Purpose::Stop);
        gate.drained().await;
        self.end_process(Reason::Awaited).await;
        self.start_again().await
    }

    /// Ends the service for good. Returns its exit code once all its descendants have ended.
    pub async fn stop(&self, reason: Reason) -> u8 {
        self.change_state(State::Stopped);
        *self.supervisor.role.proof.lock() = None;
        self.end_process(reason).await
    }

    /// Returns true while the process takes requests.
    pub fn is_ready(&self) -> bool {
        *self.supervisor.role.state.borrow() == State::Ready
    }

    fn is_stopped(&self) -> bool {
        *self.supervisor.role.state.borrow() == State::Stopped
    }

    /// Returns the figures for the next heartbeat.
    pub fn telemetry(&self) -> Figures {
        self.supervisor.telemetry()
    }

    /// Waits until the process exits by itself or becomes unhealthy.
    pub async fn ending(&self) -> Ending {
        let mut states = self.supervisor.role.state.subscribe();
        loop {
            let state = states.borrow_and_update().clone();
            let ending = async {
                match state {
                    State::Ready => self.watch_process().await,
                    State::Failed(why) => Ending::Sick(Sickness { why, responds: false }),
                    State::Starting | State::Stopped => pending().await,
                }
            };
            tokio::select! {
                biased;
                _ = states.changed() => {}
                ending = ending => return ending,
            }
        }
    }

    async fn watch_process(&self) -> Ending {
        let Some((child, Some(server))) = self.supervisor.process_of(&()) else {
            return Ending::Exited(self.supervisor.role.last_exit_code());
        };

        let on_stall = |since| {
            if let Some(serving) = self.custody.serving.get() {
                serving.report_stall(None, since);
            }
        };
        tokio::select! {
            biased;
            code = child.exited() => Ending::Exited(code),
            sickness = server.until_sick(&self.supervisor.context.settings.health, &on_stall) => Ending::Sick(sickness),
        }
    }
}
