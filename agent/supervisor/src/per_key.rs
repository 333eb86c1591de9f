//! The [pool](crate::pool) with one process for each key that has had a request lately. ADR 0045 has the reasons.
//!
//! The mesh never learns of a key, so ownership stays with the shard. Two rules give a key at most one process:
//!
//! 1. A run takes the key's claim after the machine has listed it, and ends without a process if it gets none.
//! 2. A shard's stop begins when its keys can no longer be claimed, and waits for all their runs.

mod errands;
mod key;
mod operator;
mod role;
mod storage;

use std::{ops::Bound, path::PathBuf, sync::Arc, time::Duration};

use agent_relay::{Backend, Backends, Cause, OwnedKey, Reporter};
use agent_store::KeyName;
use api_client::{
    peer::{Listener, Owner, Resizing, Shard, StopReason},
    shards::Token,
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use http::StatusCode;
use statemachine_rules::{AWAKE_KEYS, FAILED_KEYS};

use self::{key::Key, role::Keys};
pub use self::{
    operator::{KeyFailure, KeyRef, KeyState, KeyStatus},
    storage::{Storage, run_under_keeper},
};
use crate::{
    context::Context,
    driver::Supervisor,
    machine::{FailureKind, OnDemand, Reason, Refusal},
    pool::{Pool, stop_and_report},
    telemetry::Figures,
};

/// Tells a fact about a key.
type KeyTest = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The settings of processes for single keys.
pub struct KeySettings {
    /// The number of processes that may stay.
    pub max_keys: usize,
    /// A process stops after this long without a request.
    pub idle: Duration,
    /// Present if folders follow their keys.
    pub storage: Option<Arc<Storage>>,
    /// The files and folders that no process may use. `None` if processes are not confined.
    pub hidden_paths: Option<Vec<PathBuf>>,
    /// Returns true if a key must show only as its hash.
    pub is_secret: KeyTest,
    /// Returns true while a move would give a key two processes, and that is not allowed.
    pub refuses_moves: Box<dyn Fn() -> bool + Send + Sync>,
}

/// The processes of single keys.
pub struct PerKey(Arc<Supervisor<Keys>>);

impl PerKey {
    /// Returns a pool in which all keys are asleep.
    pub fn new(context: &Arc<Context>, settings: KeySettings, reporter: &Arc<Reporter>) -> Arc<Self> {
        let on_demand = OnDemand {
            places: settings.max_keys,
            idle: settings.idle,
            settle: context.custody.limits.settle,
        };
        let is_exclusive = context.custody.is_exclusive;
        let keys = Keys::new(context, settings, reporter);

        let supervisor = Supervisor::new(keys, context, Some(on_demand), move |_| is_exclusive);
        supervisor.follow_lease();
        context
            .process_runtime
            .spawn(errands::keep_house(Arc::clone(&supervisor)));
        Arc::new(Self(supervisor))
    }

    /// Returns the keys of a shard; `None` if it belongs to another namespace.
    fn keys_of(&self, shard: &Shard) -> Option<(Bound<Key>, Bound<Key>)> {
        self.0.context.custody.keys_of(shard)?;
        Some(Key::with_hashes(shard.range.first, shard.range.last))
    }

    /// Returns the response for a key that gets no process now. No other peer could give it one.
    fn explain(&self, key: &Key, refusal: &Refusal) -> (StatusCode, Cause, String) {
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        match refusal {
            Refusal::Failed(failure) if failure.kind == FailureKind::Absent => (
                StatusCode::NOT_FOUND,
                Cause::Client,
                "the key does not exist".to_owned(),
            ),
            Refusal::Failed(failure) => {
                let why = self.0.role.without_secret(key, &failure.why);
                let detail = format!("the key has failed, so its next start is delayed: {why}");
                (unavailable, Cause::ServiceDown, detail)
            }
            Refusal::NotRunning => (
                unavailable,
                Cause::ServiceDown,
                "the key's process is not running".to_owned(),
            ),
            Refusal::NoRoom => {
                let detail = "the key's owner runs as many processes as it may, and none is idle: add instances, or raise --max-keys";
                (unavailable, Cause::Overloaded, detail.to_owned())
            }
            Refusal::TooManyWaiters => {
                let detail = "too many requests wait for processes to start: try again later";
                (unavailable, Cause::Overloaded, detail.to_owned())
            }
        }
    }
}

fn describe_long_key() -> String {
    format!(
        "the key is too long for a process of its own: it may have {} characters, \
         and each byte but a-z, 0-9 and `-` counts as 3",
        KeyName::BYTES_MAX
    )
}

impl Backends for PerKey {
    /// Starts the process if the key is asleep.
    fn find(&self, key: Option<OwnedKey<'_>>) -> Backend {
        let Some(owned) = key else {
            return Backend::Refused(agent_relay::Refusal::NotRunning);
        };

        let (status, cause, detail) = match Key::new(owned.hash, owned.bytes) {
            None => (StatusCode::BAD_REQUEST, Cause::Client, describe_long_key()),
            Some(key) => match self.0.visit(&key) {
                Ok(backend) => return backend,
                Err(refusal) => self.explain(&key, &refusal),
            },
        };
        Backend::Refused(agent_relay::Refusal::Final(status, cause.with(detail)))
    }
}

impl Pool for PerKey {
    fn stop_processes(&self, shard: Option<&Shard>, reason: Reason) -> BoxFuture<'static, ()> {
        match shard.map(|shard| self.keys_of(shard)) {
            Some(Some(keys)) => stop_and_report(&self.0, keys, reason),
            Some(None) => ready(()).boxed(),
            None => stop_and_report(&self.0, .., reason),
        }
    }

    fn decide_saves(&self, shard: &Shard, may_save: &dyn Fn(Token) -> bool) -> bool {
        self.keys_of(shard)
            .is_none_or(|keys| self.0.decide_saves(keys, may_save))
    }

    fn starts_on_demand(&self) -> bool {
        true
    }

    fn telemetry(&self) -> Figures {
        let keys = &self.0.role;
        let awake = keys.reporter.metrics.awake_keys.get().unsigned_abs();

        let mut figures = self.0.telemetry();
        figures.insert(AWAKE_KEYS.to_owned(), awake);
        figures.insert(FAILED_KEYS.to_owned(), self.0.recent_failures().len() as u64);
        figures.extend(keys.settings.storage.iter().flat_map(|storage| storage.figures()));
        figures
    }
}

impl Listener for PerKey {
    fn prepare(&self, shard: &Shard, _: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        // An operator can change the hand-off while agents run.
        if (self.0.role.settings.refuses_moves)() {
            let why =
                "the hand-off `overlap` would give a key two processes: set `exclusive` with `mesh namespaces policy`";
            return ready(Err(why.to_owned())).boxed();
        }
        ready(self.0.context.settings.shards.check(shard)).boxed()
    }

    fn start(&self, shard: &Shard, _: Token) -> Result<(), String> {
        self.0.context.settings.shards.check(shard)
    }

    fn stop(&self, shard: &Shard, _: Token, _: StopReason) -> BoxFuture<'static, ()> {
        self.stop_processes(Some(shard), Reason::Awaited)
    }

    /// The keys of a split or merge keep their owner, and so their processes.
    fn resizing(&self) -> Resizing {
        Resizing::Swap
    }
}
