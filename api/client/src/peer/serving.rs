//! The shards that a peer may serve at this moment, for request handlers to consult.

mod lease;
mod reports;
mod stops;
mod table;
mod work;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::RwLock;
use proto::v1::{HeartbeatRequest, shard_failure::Call};
use statemachine_rules::hash::key_hash;
use tokio::time::Instant;

use self::table::Table;
pub use self::{lease::Lease, work::Work};
use super::{Claim, Hold, ReadClaim, Shard, ShardKey, claim::Holds, core::Core, event::Action, meter::ledger::Account};
use crate::{clock::LeaseInstant, shards::Token};

/// The shards that a peer may serve at this moment. Cheap to clone, and to consult for every request.
#[derive(Clone, Default)]
pub struct Serving {
    table: Arc<RwLock<Table>>,
}

/// Lets requests claim one shard, once the program is ready for it. It has no effect on a later shard with that number.
pub(super) struct Readiness {
    serving: Serving,
    shard: ShardKey,
    generation: Option<u64>,
}

impl Readiness {
    pub(super) fn mark(&self) {
        let mut table = self.serving.table.write();
        let entry = table.shards.get_mut(&self.shard);
        if let Some(entry) = entry.filter(|entry| Some(entry.generation) == self.generation) {
            entry.is_started = true;
            table.failures.remove(&self.shard);
            table.update_starting(&self.shard);
        }
    }

    /// Makes heartbeats report a failed start, for as long as the shard is meant to be served.
    pub(super) fn fail(&self, error: &str) {
        let table = &mut *self.serving.table.write();
        let entry = table.shards.get(&self.shard);
        if let Some(entry) = entry.filter(|entry| Some(entry.generation) == self.generation) {
            table.failures.add(&entry.shard, Call::Start, error);
        }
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
        let table = self.table.read();
        let entry = table.shards.get(shard)?;
        Some(entry.hold(table.claim(entry, None)?))
    }

    /// Holds the claim to the shard of a key.
    pub(super) fn hold_key(&self, namespace: &str, key: &[u8]) -> Option<Hold> {
        let (hash, table) = (key_hash(key), self.table.read());
        let entry = table.entry_at(namespace, hash)?;
        Some(entry.hold(table.claim(entry, Some(hash))?))
    }

    /// Holds the claim to read a key.
    pub(super) fn hold_read(&self, namespace: &str, key: &[u8]) -> Option<Hold<ReadClaim>> {
        let (hash, table) = (key_hash(key), self.table.read());
        let entry = table.entry_at(namespace, hash)?;
        Some(entry.hold(table.claim_read(entry, hash)?))
    }

    /// Returns the claim to a shard at this instant. Unlike [`Serving::hold`], it does not delay a hand-over.
    pub fn claim(&self, shard: &ShardKey) -> Option<Claim> {
        let table = self.table.read();
        table.claim(table.shards.get(shard)?, None)
    }

    /// Returns the claim to the shard of a key.
    pub(super) fn claim_key(&self, namespace: &str, key: &[u8]) -> Option<Claim> {
        let (hash, table) = (key_hash(key), self.table.read());
        table.claim(table.entry_at(namespace, hash)?, Some(hash))
    }

    /// Returns the claim to read a key.
    pub(super) fn claim_read(&self, namespace: &str, key: &[u8]) -> Option<ReadClaim> {
        let (hash, table) = (key_hash(key), self.table.read());
        table.claim_read(table.entry_at(namespace, hash)?, hash)
    }

    /// Adds the cost of a request to a shard's load. All peers of a namespace must use the same unit, such as CPU microseconds.
    ///
    /// Heartbeats then carry the cost per second over the last few seconds, in total and for the 16 hottest shards.
    /// Peers count as strong as their weights unless they set [`Report::capacity`](super::Report::capacity).
    /// The cost of a shard that is not served is ignored.
    /// In an elastic namespace use [`Serving::record_claim`], or the mesh cannot find a hot key.
    ///
    /// Takes a shared lock, one lookup and one atomic addition, and does not allocate.
    pub fn record(&self, shard: &ShardKey, cost: u64) {
        self.table.read().meters.record(shard, cost, None, false);
    }

    /// Records a request's cost as [`Serving::record`] does, and samples its key's hash. It does not allocate.
    ///
    /// The cost goes to the shard that has the key now, even if the claimed one was split meanwhile.
    pub fn record_claim(&self, claim: &Claim, cost: u64) {
        match claim.hash {
            Some(hash) => self.table.read().record(&claim.shard.namespace, hash, cost, false),
            None => self.record(&claim.shard, cost),
        }
    }

    /// Records the cost of a read as [`Serving::record_claim`] does. A shard that is hot from reads can get readers.
    pub fn record_read(&self, claim: &ReadClaim, cost: u64) {
        self.table.read().record(&claim.shard.namespace, claim.hash, cost, true);
    }

    pub(super) fn begin(&self, shard: &ShardKey, cost: u64, hash: Option<u64>, is_read: bool) -> Work {
        let shard = shard.clone();
        Work::begin(&self.table, Account { shard, hash, is_read }, cost)
    }

    /// Keeps the reported load at its present level until the result is dropped. A peer that holds all requests would look idle.
    #[must_use]
    pub fn pause_load(&self) -> impl Send + use<> {
        Arc::clone(&self.table.read().meters.pause)
    }

    /// Reports why the work of a started shard keeps failing, or with `None` that it no longer does.
    /// The mesh treats that as a failed start: `mesh status` names it, and the shard moves to another peer.
    pub fn report_failure(&self, shard: &ShardKey, why: Option<&str>) {
        match why {
            Some(why) => self.readiness(shard).fail(why),
            None => self.table.write().failures.remove(shard),
        }
    }

    /// Returns the tokens of all shards that are served now.
    pub fn tokens(&self) -> BTreeMap<ShardKey, Token> {
        let owned = self.owned().into_iter();
        owned.map(|(shard, token)| (shard.key, token)).collect()
    }

    /// Returns the shards that the peer serves now as their owner, with their ranges and tokens.
    pub fn owned(&self) -> Vec<(Shard, Token)> {
        let table = self.table.read();
        let is_confirmed = table.is_confirmed_now();
        let entries = table.shards.values();
        entries
            .filter_map(|entry| Some((entry.shard.clone(), entry.token(is_confirmed)?)))
            .collect()
    }

    /// Returns the shards that the peer serves now as a reader.
    pub fn read(&self) -> Vec<Shard> {
        let table = self.table.read();
        let is_confirmed = table.is_confirmed_now();
        let entries = table.shards.values();
        let read = entries.filter(|entry| entry.is_reader() && entry.is_open(is_confirmed));
        read.map(|entry| entry.shard.clone()).collect()
    }

    /// Returns the end of the last lease; `None` without a lease.
    pub fn until(&self) -> Option<Instant> {
        self.table.read().lease_until.map(LeaseInstant::to_timer)
    }

    /// Returns the token that continues this one without a break, for a stop with [`StopReason::Token`](super::StopReason).
    /// If the shard starts under it, no other peer has served it meanwhile, so its cached data is still valid.
    pub fn continued_token(&self, token: Token) -> Token {
        match self.table.read().unbroken_epochs {
            Some((before, mesh_epoch)) if before == token.mesh_epoch => Token { mesh_epoch, ..token },
            Some(_) | None => token,
        }
    }

    /// Returns the state of the lease, with the cause if it is lost.
    pub fn lease(&self) -> Lease {
        self.table.read().lease()
    }

    /// Applies the core's lease and its latest actions. The core counts time from `started`.
    /// With `swaps`, the new shards of a resize can be claimed at once if the old ones could.
    ///
    /// Returns the revoked holds that each action must wait for.
    pub(super) fn update(&self, core: &Core, started: LeaseInstant, actions: &[Action], swaps: bool) -> Vec<Holds> {
        let mut table = self.table.write();
        table.update_lease(core, started);
        table.stops.update(core, actions);
        let revoked = actions.iter().map(|action| table.apply(core, action, swaps));
        revoked.inspect(Holds::revoke).collect()
    }

    /// Returns the readiness of the shard that has this number now.
    pub(super) fn readiness(&self, shard: &ShardKey) -> Readiness {
        Readiness {
            serving: self.clone(),
            shard: shard.clone(),
            generation: self.table.read().shards.get(shard).map(|entry| entry.generation),
        }
    }

    /// Returns true if the program is ready for a shard.
    pub(super) fn is_started(&self, shard: &ShardKey) -> bool {
        let table = self.table.read();
        table.shards.get(shard).is_some_and(|entry| entry.is_started)
    }

    /// Makes heartbeats report a failed preparation or stop.
    pub(super) fn record_failure(&self, shard: &Shard, call: Call, error: &str) {
        self.table.write().failures.add(shard, call, error);
    }

    /// Ends the report of a failed stop, so that it does not cancel the shard's next move.
    pub(super) fn forget_failed_stop(&self, shard: &ShardKey) {
        self.table.write().failures.remove_stop(shard);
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

    /// Adds the recorded load, the obstacles and the failures to a heartbeat.
    pub(super) fn fill_heartbeat(&self, request: &mut HeartbeatRequest, core: &Core) {
        self.table.write().stops.unstarted = core.waiting_for_stops();
        self.table.read().fill_load(request, core);
        request.obstacles = self.report_obstacles(core);
        request.failures = self.table.read().failures.report(|shard| core.numbers_of(shard));
    }

    /// Records that a leader has answered the heartbeat of the time `sent`.
    pub(super) fn on_delivered(&self, sent: Instant) {
        self.with_obstacles(|obstacles| obstacles.on_delivered(sent));
        self.table.write().failures.on_delivered(sent);
    }
}
