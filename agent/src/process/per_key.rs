//! The [pool](super::pool) with one process for each key that has had a request lately. ADR 0045 has the reasons.
//!
//! The mesh never learns of a key, so ownership stays with the shard. Two rules give a key at most one process:
//!
//! 1. A process starts only while this peer can claim its key, and only if the [`table`] has no process for that key.
//! 2. A process leaves the table only after its exit. A shard's stop begins when its keys can no longer be claimed,
//!    and waits for all their processes in the table.

mod errands;
mod key_process;
mod setbacks;
mod storage;
mod table;
mod visit;

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use agent_relay::{Backend, Backends, Guard, OwnedKey, Refusal, Reporter};
use agent_store::KeyName;
use api_client::{
    peer::{Claim, Listener, Member, Owner, Resizing, Shard, StopReason},
    shards::Token,
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use parking_lot::Mutex;
use statemachine_rules::{AWAKE_KEYS, FAILED_KEYS};
use tokio::{
    runtime::Handle,
    sync::Semaphore,
    time::{Instant, sleep},
};

pub(crate) use self::storage::{Storage, run_under_keeper};
use self::{
    key_process::KeyProcess,
    table::{Entry, Table},
    visit::{KeyRefusal, Visit, Waiter},
};
use super::{
    launcher::Launcher,
    pool::{Pool, Stopper, stop_processes},
    unsaved::UnsavedKeys,
    upstream::Upstreams,
};
use crate::telemetry::{self, Figures};

/// Maximum number of requests that wait for processes to start. They do not count as requests that wait for an owner.
const WAITERS_MAX: usize = 10_000;
/// One key that starts slowly must not take all those places.
const WAITERS_OF_KEY_MAX: usize = 2_000;
/// As many keys as `--max-keys` may wait for their turn to start, because a move can bring that many at once, or else this many.
const QUEUE_LENGTH_MIN: usize = 100;

pub(crate) struct PerKey(Arc<Keys>);

/// The parts that requests and processes share.
struct Keys {
    launcher: Arc<Launcher>,
    table: Mutex<Table>,
    /// Each process that exists has one of these `--max-keys` permits.
    room: Semaphore,
    waiters: AtomicUsize,
    unsaved: UnsavedKeys,
    /// Present if folders follow their keys.
    storage: Option<Arc<Storage>>,
    reporter: Arc<Reporter>,
    /// The agent's main runtime. The one for requests must not wait for a keeper.
    runtime: Handle,
}

impl PerKey {
    pub fn new(launcher: &Arc<Launcher>, storage: Option<Arc<Storage>>, reporter: &Arc<Reporter>) -> Arc<Self> {
        let keys = Arc::new(Keys {
            launcher: Arc::clone(launcher),
            table: Mutex::new(Table::new(launcher.options.routing.drain)),
            room: Semaphore::new(launcher.options.max_keys.into()),
            waiters: AtomicUsize::new(0),
            unsaved: UnsavedKeys::default(),
            storage,
            reporter: Arc::clone(reporter),
            runtime: Handle::current(),
        });
        tokio::spawn(Arc::clone(&keys).stop_idle_processes());
        tokio::spawn(errands::keep_house(Arc::clone(&keys)));
        Arc::new(Self(keys))
    }

    /// Returns a table for operators, with each key that has a process or has failed lately.
    pub fn describe(&self) -> String {
        self.0.table.lock().describe(Instant::now())
    }
}

impl Keys {
    async fn stop_idle_processes(self: Arc<Self>) {
        let options = &self.launcher.options;
        let idle = options.idle.max(options.settle);
        loop {
            let pause = {
                let mut table = self.table.lock();
                let now = Instant::now();
                while table.stop_longest_idle(now, idle) {}
                idle - table.longest_idle(now).unwrap_or(Duration::ZERO)
            };
            sleep(pause).await;
        }
    }

    /// Call it while the table is locked, so that a stop that follows this claim finds the key's new entry.
    fn claim(&self, key: &[u8]) -> Option<(&Member, Claim)> {
        let member = self.launcher.member.get()?;
        Some((member, member.claim_in(&self.launcher.custody.namespace, key)?))
    }

    /// Adds a sleeping key to the table, and begins its start. Returns `None` if the key can no longer be claimed.
    fn start(self: &Arc<Self>, table: &mut Table, key: &[u8], hash: u64) -> Result<Option<table::Id>, KeyRefusal> {
        let name = KeyName::of(key).ok_or(KeyRefusal::TooLong(KeyName::BYTES_MAX))?;
        let now = Instant::now();
        table.setbacks.check(name.as_str(), now)?;
        let max_keys = usize::from(self.launcher.options.max_keys);
        if table.count_busy() >= max_keys {
            return Err(KeyRefusal::NoRoom);
        }
        if table.count_queued() >= max_keys.max(QUEUE_LENGTH_MIN) {
            return Err(KeyRefusal::TooManyWaiters);
        }

        let Some((member, claim)) = self.claim(key) else {
            return Ok(None);
        };
        let (stopper, orders) = Stopper::new(claim.token);
        let id = table.insert(hash, Entry::new(key, name.as_str().to_owned(), stopper, now));

        self.runtime
            .spawn(KeyProcess::new(self, member, id, name, claim).run(orders));
        Ok(Some(id))
    }

    fn wake(self: &Arc<Self>, key: &[u8], hash: u64) -> Result<Backend, KeyRefusal> {
        let mut table = self.table.lock();
        let id = match table.find(hash, key) {
            Some(id) => Some(id),
            None => self.start(&mut table, key, hash)?,
        };
        let Some(id) = id else {
            return Ok(Backend::Coming(Box::pin(ready(Box::new(()) as Guard))));
        };

        let changed = match table.visit(id) {
            Ok(server) => return Ok(Backend::Ready(Visit::begin(self, id, &server))),
            Err(changed) => changed,
        };
        let has_room =
            table.count_visits(id) <= WAITERS_OF_KEY_MAX && self.waiters.load(Ordering::Relaxed) < WAITERS_MAX;
        drop(table);

        let waiter = Waiter::new(self, id);
        if !has_room {
            return Err(KeyRefusal::TooManyWaiters);
        }
        Ok(Backend::Coming(Box::pin(waiter.after(changed))))
    }
}

impl Pool for PerKey {
    fn processes(&self, shard: Option<&Shard>) -> Vec<Stopper> {
        let hashes = match shard {
            Some(shard) if self.0.launcher.custody.keys_of(shard).is_none() => return Vec::new(),
            Some(shard) => shard.range.first..=shard.range.last,
            None => 0..=u64::MAX,
        };
        self.0.table.lock().stoppers(hashes)
    }

    fn starts_on_demand(&self) -> bool {
        true
    }
}

impl Backends for PerKey {
    /// Starts the process if the key is asleep.
    fn find(&self, key: Option<OwnedKey<'_>>) -> Backend {
        let Some(key) = key else {
            return Backend::Refused(Refusal::NotRunning);
        };
        self.0.wake(key.bytes, key.hash).unwrap_or_else(|refusal| {
            let (status, fault) = refusal.explain();
            Backend::Refused(Refusal::Final(status, fault))
        })
    }
}

impl Upstreams for PerKey {
    fn telemetry(&self) -> Figures {
        let mut table = self.0.table.lock();
        let mut figures = telemetry::sum(table.servers().map(|server| &server.upstream.telemetry));
        let awake = self.0.reporter.metrics.awake_keys.get().unsigned_abs();
        figures.insert(AWAKE_KEYS.to_owned(), awake);
        figures.insert(FAILED_KEYS.to_owned(), table.setbacks.count_failures(Instant::now()));
        figures.extend(self.0.storage.iter().flat_map(|storage| storage.figures()));
        figures
    }
}

impl Listener for PerKey {
    fn prepare(&self, shard: &Shard, _: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        ready(self.0.launcher.options.check_shard(shard)).boxed()
    }

    fn start(&self, shard: &Shard, _: Token) -> Result<(), String> {
        self.0.launcher.options.check_shard(shard)
    }

    fn stop(&self, shard: &Shard, _: Token, _: StopReason) -> BoxFuture<'static, ()> {
        stop_processes(self.processes(Some(shard)), self.0.launcher.options.routing.drain).boxed()
    }

    /// The keys of a split or merge keep their owner, and so their processes.
    fn resizing(&self) -> Resizing {
        Resizing::Swap
    }
}
