//! The shards that a peer may serve at this moment, for request handlers to consult.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::RwLock;
use proto::v1::HeartbeatRequest;
use statemachine_rules::hash::shard_of;
use tokio::time::Instant;

use super::{ShardKey, core::Core, event::Action, meter::Meters};
use crate::shards::Token;

/// The right to serve one request for a shard. Get a new one for each request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// The shard.
    pub shard: ShardKey,
    /// The fencing token to send with every write.
    pub token: Token,
    /// True if the peer has no valid lease or no current view, so another peer may serve the shard too.
    /// Always false under exclusive ownership.
    pub believed: bool,
}

/// The shards that a peer may serve at this moment. Cheap to clone, and to consult for every request.
#[derive(Clone, Default)]
pub struct Serving {
    table: Arc<RwLock<Table>>,
}

#[derive(Default)]
struct Table {
    lease_until: Option<Instant>,
    /// [`Core::is_confirmed`] at the last event. The lease may have expired since.
    is_confirmed: bool,
    shards: BTreeMap<ShardKey, Entry>,
    shard_counts: BTreeMap<Arc<str>, u32>,
    meters: Meters,
}

struct Entry {
    token: Token,
    has_affinity: bool,
    /// False while the program is still starting the shard.
    is_started: bool,
}

impl Entry {
    fn token(&self, is_confirmed: bool) -> Option<Token> {
        (self.is_started && (is_confirmed || self.has_affinity)).then_some(self.token)
    }
}

impl Table {
    /// Reads the clock, so that a process with late timers does not serve beyond its lease.
    fn is_confirmed_now(&self) -> bool {
        self.is_confirmed && self.lease_until.is_some_and(|until| Instant::now() < until)
    }

    fn claim(&self, shard: ShardKey) -> Option<Claim> {
        let believed = !self.is_confirmed_now();
        let token = self.shards.get(&shard)?.token(!believed)?;
        Some(Claim { shard, token, believed })
    }
}

impl Serving {
    /// Returns the token under which a shard is served now; `None` if the peer must not serve it.
    ///
    /// An affinity shard keeps its token after the lease has expired. [`Serving::claim`] shows the difference.
    pub fn token(&self, shard: &ShardKey) -> Option<Token> {
        let table = self.table.read();
        table.shards.get(shard)?.token(table.is_confirmed_now())
    }

    /// Returns the claim to a shard; `None` if the peer must not serve it.
    pub fn claim(&self, shard: &ShardKey) -> Option<Claim> {
        self.table.read().claim(shard.clone())
    }

    /// Returns the claim to the shard of a key.
    pub(super) fn claim_key(&self, namespace: &str, key: &[u8]) -> Option<Claim> {
        let table = self.table.read();
        let (namespace, count) = table.shard_counts.get_key_value(namespace)?;
        table.claim(ShardKey {
            namespace: Arc::clone(namespace),
            shard: shard_of(key, *count),
        })
    }

    /// Adds the cost of a request to a shard's load. All peers of a namespace must use the same unit, such as CPU microseconds.
    ///
    /// Heartbeats then carry the cost per second over the last few seconds, in total and for the 16 hottest shards.
    /// Peers count as equally strong unless they set [`Report::capacity`](super::Report::capacity).
    /// The cost of a shard that is not served is ignored.
    ///
    /// Takes a shared lock, one lookup and one atomic addition, and does not allocate.
    pub fn record(&self, shard: &ShardKey, cost: u64) {
        self.table.read().meters.record(shard, cost);
    }

    /// Returns the tokens of all shards that are served now.
    pub fn tokens(&self) -> BTreeMap<ShardKey, Token> {
        let table = self.table.read();
        let is_confirmed = table.is_confirmed_now();
        let shards = table.shards.iter();
        shards
            .filter_map(|(shard, entry)| Some((shard.clone(), entry.token(is_confirmed)?)))
            .collect()
    }

    /// Returns the end of the last lease; `None` without a lease.
    pub fn until(&self) -> Option<Instant> {
        self.table.read().lease_until
    }

    /// Applies the core's lease and its latest actions. The core counts time from `started`.
    pub(super) fn update(&self, core: &Core, started: Instant, actions: &[Action]) {
        let mut table = self.table.write();
        table.lease_until = core.lease_until().map(|until| started + until);
        table.is_confirmed = core.is_confirmed();
        for action in actions {
            match action {
                Action::Start { shard, token } => {
                    let entry = Entry {
                        token: *token,
                        has_affinity: core.has_affinity(shard),
                        is_started: false,
                    };
                    table.shards.insert(shard.clone(), entry);
                    table.meters.start(shard, Instant::now());
                    if let Some(count) = core.shard_count(shard) {
                        table.shard_counts.insert(Arc::clone(&shard.namespace), count);
                    }
                }
                Action::Stop { shard, .. } => {
                    table.shards.remove(shard);
                    table.meters.stop(shard);
                }
                Action::Beat { .. }
                | Action::Follow(_)
                | Action::Prepare { .. }
                | Action::Abandon { .. }
                | Action::Acknowledge(_) => {}
            }
        }
    }

    /// Lets requests claim a shard, unless it was stopped meanwhile.
    pub(super) fn mark_started(&self, shard: &ShardKey) {
        if let Some(entry) = self.table.write().shards.get_mut(shard) {
            entry.is_started = true;
        }
    }

    /// Removes affinity from all shards, so that they are served only until the lease expires.
    pub(super) fn end_affinity(&self) {
        let mut table = self.table.write();
        table.shards.values_mut().for_each(|entry| entry.has_affinity = false);
    }

    /// Adds the recorded load to a heartbeat.
    pub(super) fn fill_load(&self, request: &mut HeartbeatRequest) {
        self.table.read().meters.fill(request, Instant::now());
    }
}
