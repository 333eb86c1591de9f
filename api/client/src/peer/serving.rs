//! The shards that a peer may serve at this moment, for request handlers to consult.

use std::{collections::BTreeMap, ops::Deref, sync::Arc};

use parking_lot::RwLock;
use proto::v1::{HeartbeatRequest, shard_failure::Call};
use statemachine_rules::hash::shard_of;
use tokio::{sync::watch, time::Instant};

use super::{ShardKey, core::Core, event::Action, failures::Failures, meter::Meters};
use crate::{clock::LeaseInstant, shards::Token};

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

/// A claim that is held for the length of one request. Its shard's stop waits until it is dropped, so a hand-over never
/// overlaps with the request.
///
/// It does not extend the lease: send the token with every write. If a stop waits for longer than
/// [`Join::callback_timeout`](super::Join::callback_timeout), or 30 s for a registered peer, the peer ends.
#[derive(Debug)]
#[must_use = "the claim is released when this is dropped"]
pub struct Hold {
    claim: Claim,
    held: watch::Receiver<()>,
}

impl Hold {
    /// Resolves once the shard's stop waits for this hold. End a stream then, or the shard cannot move. Cancel-safe.
    pub async fn revoked(&mut self) {
        self.held.changed().await.ok();
        self.held.mark_changed();
    }
}

impl Deref for Hold {
    type Target = Claim;

    fn deref(&self) -> &Claim {
        &self.claim
    }
}

/// The shards that a peer may serve at this moment. Cheap to clone, and to consult for every request.
#[derive(Clone, Default)]
pub struct Serving {
    table: Arc<RwLock<Table>>,
}

#[derive(Default)]
struct Table {
    lease_until: Option<LeaseInstant>,
    /// [`Core::is_confirmed`] at the last event. The lease may have expired since.
    is_confirmed: bool,
    /// True once the peer grants no claims any more, whatever the core says.
    is_closed: bool,
    shards: BTreeMap<ShardKey, Entry>,
    shard_counts: BTreeMap<Arc<str>, u32>,
    meters: Meters,
    failures: Failures,
}

struct Entry {
    token: Token,
    has_affinity: bool,
    /// False while the program is still starting the shard.
    is_started: bool,
    /// Has one receiver per [`Hold`].
    holds: watch::Sender<()>,
}

impl Entry {
    fn token(&self, is_confirmed: bool) -> Option<Token> {
        (self.is_started && (is_confirmed || self.has_affinity)).then_some(self.token)
    }
}

impl Table {
    /// Reads the clock, so that a process with late timers does not serve beyond its lease.
    fn is_confirmed_now(&self) -> bool {
        let is_running = |until| LeaseInstant::now() < until || statemachine_rules::is_planted("lease-by-timer");
        self.is_confirmed && self.lease_until.is_some_and(is_running)
    }

    fn claim(&self, shard: ShardKey) -> Option<(Claim, &Entry)> {
        let believed = !self.is_confirmed_now();
        let entry = self.shards.get(&shard).filter(|_| !self.is_closed)?;
        let token = entry.token(!believed)?;
        Some((Claim { shard, token, believed }, entry))
    }

    /// The table's lock orders this with the shard's removal, so a stop sees every hold.
    fn hold(&self, shard: ShardKey) -> Option<Hold> {
        self.claim(shard).map(|(claim, entry)| Hold {
            claim,
            held: entry.holds.subscribe(),
        })
    }

    fn shard_of(&self, namespace: &str, key: &[u8]) -> Option<ShardKey> {
        let (namespace, count) = self.shard_counts.get_key_value(namespace)?;
        Some(ShardKey {
            namespace: Arc::clone(namespace),
            shard: shard_of(key, *count),
        })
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

    /// Holds the claim to a shard for one request; `None` if the peer must not serve it.
    ///
    /// Takes a shared lock, one lookup and a few atomic additions, and does not allocate.
    pub fn hold(&self, shard: &ShardKey) -> Option<Hold> {
        self.table.read().hold(shard.clone())
    }

    /// Holds the claim to the shard of a key.
    pub(super) fn hold_key(&self, namespace: &str, key: &[u8]) -> Option<Hold> {
        let table = self.table.read();
        table.hold(table.shard_of(namespace, key)?)
    }

    /// Returns the claim to a shard at this instant. Unlike [`Serving::hold`], it does not delay a hand-over.
    pub fn claim(&self, shard: &ShardKey) -> Option<Claim> {
        Some(self.table.read().claim(shard.clone())?.0)
    }

    /// Returns the claim to the shard of a key.
    pub(super) fn claim_key(&self, namespace: &str, key: &[u8]) -> Option<Claim> {
        let table = self.table.read();
        Some(table.claim(table.shard_of(namespace, key)?)?.0)
    }

    /// Adds the cost of a request to a shard's load. All peers of a namespace must use the same unit, such as CPU microseconds.
    ///
    /// Heartbeats then carry the cost per second over the last few seconds, in total and for the 16 hottest shards.
    /// Peers count as strong as their weights unless they set [`Report::capacity`](super::Report::capacity).
    /// The cost of a shard that is not served is ignored.
    ///
    /// Takes a shared lock, one lookup and one atomic addition, and does not allocate.
    pub fn record(&self, shard: &ShardKey, cost: u64) {
        self.table.read().meters.record(shard, cost);
    }

    /// Reports why the work of a started shard keeps failing, or with `None` that it no longer does.
    /// The mesh treats that as a failed start: `mesh status` names it, and the shard moves to another peer.
    pub fn report_failure(&self, shard: &ShardKey, why: Option<&str>) {
        match why {
            Some(why) => self.record_failure(shard, Call::Start, why),
            None => self.table.write().failures.remove(shard),
        }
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
        self.table.read().lease_until.map(LeaseInstant::to_timer)
    }

    /// Applies the core's lease and its latest actions. The core counts time from `started`.
    ///
    /// Returns the stopping shards that have held claims. Each channel closes with the last release.
    pub(super) fn update(
        &self,
        core: &Core,
        started: LeaseInstant,
        actions: &[Action],
    ) -> BTreeMap<ShardKey, watch::Sender<()>> {
        let mut held = BTreeMap::new();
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
                        holds: watch::Sender::new(()),
                    };
                    table.shards.insert(shard.clone(), entry);
                    table.meters.start(shard, Instant::now());
                    if let Some(count) = core.shard_count(shard) {
                        table.shard_counts.insert(Arc::clone(&shard.namespace), count);
                    }
                }
                Action::Stop { .. } if statemachine_rules::is_planted("lingering-owner") => {}
                Action::Stop { shard, .. } => {
                    if let Some(entry) = table.shards.remove(shard).filter(|entry| !entry.holds.is_closed()) {
                        entry.holds.send_replace(());
                        held.insert(shard.clone(), entry.holds);
                    }
                    table.meters.stop(shard);
                    table.failures.remove(shard);
                }
                Action::Beat { .. }
                | Action::Follow(_)
                | Action::Prepare { .. }
                | Action::Abandon { .. }
                | Action::Acknowledge(_) => {}
            }
        }
        held
    }

    /// Lets requests claim a shard, unless it was stopped meanwhile.
    pub(super) fn mark_started(&self, shard: &ShardKey) {
        let mut table = self.table.write();
        if let Some(entry) = table.shards.get_mut(shard) {
            entry.is_started = true;
        }
        table.failures.remove(shard);
    }

    /// Makes heartbeats report a failed call. A failed start counts only while the shard is meant to be served.
    pub(super) fn record_failure(&self, shard: &ShardKey, call: Call, error: &str) {
        let mut table = self.table.write();
        if call != Call::Start || table.shards.contains_key(shard) {
            table.failures.add(shard, call, error);
        }
    }

    /// Refuses all further claims.
    pub(super) fn close(&self) {
        self.table.write().is_closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.table.read().is_closed
    }

    /// Removes affinity from all shards, so that they are served only until the lease expires.
    pub(super) fn end_affinity(&self) {
        let mut table = self.table.write();
        table.shards.values_mut().for_each(|entry| entry.has_affinity = false);
    }

    /// Adds the recorded load and the failures to a heartbeat.
    pub(super) fn fill_heartbeat(&self, request: &mut HeartbeatRequest) {
        self.table.read().meters.fill(request, Instant::now());
        request.failures = self.table.write().failures.report();
    }
}
