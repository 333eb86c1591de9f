//! The settings and the parts that the processes of every mode share.

use std::{
    num::NonZero,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    thread::available_parallelism,
    time::Duration,
};

use agent_relay::custody::Custody;
use api_client::peer::{Member, Shard};
use tokio::{runtime::Handle, sync::SetOnce};

use crate::{
    health::Health,
    machine::{OnDemand, Outcome, Policy, Unsaved},
    unsaved::UnsavedReports,
};

/// The texts in a command that the agent replaces.
pub mod placeholder {
    /// A free port.
    pub const PORT: &str = "{port}";
    /// The key, as a name that is safe in a path.
    pub const KEY: &str = "{key}";
    /// The folder that follows the key.
    pub const FOLDER: &str = "{dir}";
    /// The shard's number.
    pub const SHARD: &str = "{shard}";
    /// The namespace of the key or the shard.
    pub const NAMESPACE: &str = "{namespace}";
}

/// The reason why a command with `{shard}` cannot serve an elastic namespace.
pub const NUMBERS_CHANGE: &str =
    "the command has {shard}, but the numbers of an elastic namespace change at each split";

/// The settings of every mode.
pub struct Settings {
    /// The program and its arguments, with their placeholders.
    pub command: Vec<String>,
    /// The time that a process has to exit after its stop signal.
    pub save: Duration,
    /// The health checks of a process that takes requests.
    pub health: Health,
    /// True if a process fails unless only it listens on its port, and only on loopback.
    pub checks_listener: bool,
    /// The shards that the command can serve.
    pub shards: ShardFilter,
}

/// Tells the shards that a command can serve from others of its service.
pub struct ShardFilter {
    /// `None` if the command learns of each shard's namespace, and so may serve all of the service's.
    pub only_namespace: Option<String>,
    /// True if the command knows a shard only by its number.
    pub needs_fixed_numbers: bool,
}

impl ShardFilter {
    /// Returns the reason why the command would not serve a shard, as an error.
    pub(crate) fn check(&self, shard: &Shard) -> Result<(), String> {
        if let Some(namespace) = &self.only_namespace
            && *shard.key.namespace != **namespace
        {
            return Err(format!("this agent serves only {namespace}"));
        }
        if shard.is_elastic() && self.needs_fixed_numbers {
            return Err(NUMBERS_CHANGE.to_owned());
        }
        Ok(())
    }
}

/// The parts that all processes of an agent share.
pub struct Context {
    pub(crate) settings: Settings,
    pub(crate) custody: Arc<Custody>,
    /// Shards may start before the join has returned.
    pub(crate) member: SetOnce<Member>,
    /// The runtime of the heartbeats. Nothing that runs there may wait for a disk, for `/proc` or for another process.
    pub(crate) lease_runtime: Handle,
    /// The runtime for all other work on processes and their folders.
    pub(crate) process_runtime: Handle,
    pub(crate) unsaved: UnsavedReports,
    /// The highest exit code of the processes whose stop has failed since the hand-over began.
    failure_code: AtomicU8,
}

impl Context {
    /// Call it on the runtime on which the peer will join.
    pub fn new(settings: Settings, custody: Arc<Custody>, process_runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            settings,
            custody,
            member: SetOnce::new(),
            lease_runtime: Handle::current(),
            process_runtime,
            unsaved: UnsavedReports::default(),
            failure_code: AtomicU8::new(0),
        })
    }

    /// Lets processes start that need the peer.
    pub fn on_join(self: &Arc<Self>, member: &Member) {
        let is_first = self.member.set(member.clone()).is_ok();
        assert!(is_first, "an agent has joined twice");

        let (context, member) = (Arc::clone(self), member.clone());
        self.lease_runtime
            .spawn(async move { context.unsaved.keep_sending(&member).await });
    }

    /// Returns the agent's exit code after its hand-over.
    pub fn exit_code(&self) -> u8 {
        self.failure_code.load(Ordering::Relaxed)
    }

    pub(crate) fn forget_failed_stops(&self) {
        self.failure_code.store(0, Ordering::Relaxed);
    }

    pub(crate) fn note_failed_stop<S>(&self, outcome: &Outcome<S>) {
        let code = match &outcome.unsaved {
            Some(Unsaved::Overdue(..) | Unsaved::ExitCode(_)) => outcome.exit_code.unwrap_or(1),
            Some(Unsaved::Unstored(_)) => 1,
            Some(Unsaved::Interrupted | Unsaved::Unwarned) | None => 0,
        };
        self.failure_code.fetch_max(code, Ordering::Relaxed);
    }

    /// Tells the mesh of the processes that may not have saved. After its stop, the peer no longer could.
    pub(crate) async fn send_reports(&self) {
        if let Some(member) = self.member.get() {
            self.unsaved.send(member).await;
        }
    }

    pub(crate) fn policy(&self, on_demand: Option<OnDemand>) -> Policy {
        Policy {
            turns: available_parallelism().map_or(1, NonZero::get),
            save: self.settings.save,
            pace: self.custody.limits.drain,
            on_demand,
        }
    }
}
