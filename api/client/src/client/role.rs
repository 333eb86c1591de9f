//! Clients of peers and routers. A mesh has thousands of them, so they choose their nodes and spread their retries.

use std::{sync::Arc, time::Duration};

use parking_lot::MutexGuard;
use prost::Message as _;
use proto::{names, v1::NodeEndpoints};
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use super::{Client, Shared, companions::Link, probe, pulse::Pulse};
use crate::{
    Consistency, Endpoint,
    rng::{jitter, up_to},
    routing::Role,
};

/// A peer pauses for at most this part of its remaining lease, so that several attempts fit into it.
const LEASE_PARTS: u32 = 4;
/// The time for which a node of a small mesh may be slow before a connection to it, or a handshake, is given up.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const DOUBLINGS_MAX: u32 = 3;
/// Slow heartbeats postpone a broken watch for at most this many times the spread.
const POSTPONED_SPREADS: u32 = 3;
/// A router waits longer for a node by this many times the spread.
const QUEUE_SPREADS: u32 = 4;
/// A router needs a handshake for a new watch, and has no lease that could end. So it waits this many times the spread.
const REOPEN_SPREADS: u32 = 2;
/// The interval between probes of a leader that this client reaches only through a follower, without the spread.
const SILENT_LEADER_PROBE_EVERY: Duration = Duration::from_secs(2);

impl Client {
    /// Returns a client for one peer or router. It prefers HTTP/2, whose idle connections need no pings.
    pub(crate) fn with_role(&self, role: Role) -> Self {
        let shared = Shared {
            role: Some(role),
            link: Link::to(self.companions()),
            pool: Arc::clone(&self.shared.lasting_pool),
            pulse: Arc::default(),
            heartbeats: Arc::default(),
            last_stream: Arc::default(),
            ..Shared::clone(&self.shared)
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Returns true if the peer's heartbeats are slow, and its mesh is large.
    pub(crate) fn is_strained(&self) -> bool {
        self.shared.is_strained()
    }

    pub(crate) fn pulse(&self) -> MutexGuard<'_, Pulse> {
        self.shared.pulse.lock()
    }

    /// Returns the spread as far as the peer's whole lease allows. A heartbeat may wait that long behind the others.
    pub(crate) fn heartbeat_spread(&self) -> Duration {
        let lease = self.pulse().lease();
        self.shared.spread_within(lease)
    }

    /// Returns a further delay for a watch that has been broken for some time, if its peer's heartbeats go first.
    pub(crate) fn reopen_postponement(&self, broken_for: Duration) -> Option<Duration> {
        let spread = self.heartbeat_spread();
        (self.shared.is_strained() && broken_for < spread * POSTPONED_SPREADS)
            .then(|| jitter(&*self.shared.entropy, spread))
    }

    /// Returns a random delay before a watch is opened again. It is at most `base` in a small mesh.
    pub(crate) fn reopen_delay(&self, base: Duration) -> Duration {
        let is_router = self.shared.role == Some(Role::Router);
        let spread = self.shared.spread() * if is_router { REOPEN_SPREADS } else { 1 };
        jitter(&*self.shared.entropy, base) + up_to(&*self.shared.entropy, spread)
    }

    /// Returns the time for which a router may wait for its turn after its node has failed. It is zero in a small mesh.
    pub(crate) fn resume_time(&self) -> Duration {
        self.shared.spread() * REOPEN_SPREADS + self.shared.queue_time()
    }

    /// Records that a watch has seen the mesh change. The change may have been one of its nodes.
    pub(crate) fn on_new_revision(&self) {
        if self.shared.choosing_role().is_some() && !self.shared.is_strained() {
            self.shared.directory.table().nodes.recheck(&*self.shared.entropy);
        }
    }

    /// Returns the node to which the watch at `current` should move, and starts the probes that are due.
    ///
    /// A watch calls this for every message, so an idle client needs no timer of its own.
    pub(crate) fn better_node(&self, current: &Endpoint) -> Option<Endpoint> {
        let role = self.shared.choosing_role()?;
        let better = self.shared.directory.table().active_nodes()?.better(role, current);
        start_probes(&self.shared, Some(current));
        better.filter(|_| !self.shared.is_strained())
    }

    /// Closes the connection that a router's watch has left, unless a peer needs it.
    pub(crate) fn release(&self, endpoint: &Endpoint) {
        if !self.shared.directory.table().nodes.has_peer {
            self.shared.pool.forget(endpoint);
        }
    }
}

impl Shared {
    /// Returns the role, unless the caller has bound the client's watches to other nodes than the active cluster's.
    fn choosing_role(&self) -> Option<Role> {
        if self.is_bound() { None } else { self.role }
    }

    fn is_bound(&self) -> bool {
        self.pinned.is_some() || self.consistency == Consistency::Local
    }

    /// Appends the nodes of the active cluster that this process has learnt of. The configured ones may all be gone.
    pub(super) fn append_learnt_nodes(&self, endpoints: &mut Vec<Endpoint>) {
        if self.is_bound() {
            return;
        }

        // A peer probes every voter, and a heartbeat has no time for an address that has never responded.
        let only_reached = self.role == Some(Role::Peer);
        let mut learnt = match self.directory.table().active_nodes() {
            Some(nodes) => nodes.voters(only_reached),
            None => Vec::new(),
        };
        learnt.extend(self.companions().leader.lock().clone());

        for endpoint in learnt {
            if !endpoints.contains(&endpoint) {
                endpoints.push(endpoint);
            }
        }
    }

    /// Returns the time over which this client spreads a retry. It is zero in a small mesh, and without a role.
    pub(super) fn spread(&self) -> Duration {
        let left = self.pulse.lock().lease_left();
        self.spread_within(left)
    }

    fn spread_within(&self, lease: Option<Duration>) -> Duration {
        if self.role.is_none() {
            return Duration::ZERO;
        }
        let spread = self.directory.table().nodes.spread();
        lease.map_or(spread, |lease| spread.min(lease / LEASE_PARTS))
    }

    /// Returns true if the heartbeats of a peer in a large mesh are slow. Its other work would delay them further.
    fn is_strained(&self) -> bool {
        let is_slow = self.pulse.lock().is_slow();
        is_slow && !self.spread_within(None).is_zero()
    }

    /// Returns the time after which a silent connection or handshake is given up. It is zero without a role.
    ///
    /// If peers and routers reconnected after each timeout, their handshakes would keep a slow node overloaded. So each of
    /// the `timeouts` of earlier handshakes doubles the part that depends on the size of the mesh.
    pub(super) fn silence_max(&self, timeouts: u32) -> Duration {
        match self.role {
            Some(_) => SILENCE_MAX + self.directory.table().nodes.spread() * (2 << timeouts.min(DOUBLINGS_MAX)),
            None => Duration::ZERO,
        }
    }

    /// Returns the time for which a router may wait behind the others at one node. It has no lease that could end meanwhile.
    ///
    /// If it gave up sooner, each router would begin a handshake with every node, and few of those would serve a watch.
    pub(super) fn queue_time(&self) -> Duration {
        match self.role {
            Some(Role::Router) => self.spread_within(None) * QUEUE_SPREADS,
            Some(Role::Peer) | None => Duration::ZERO,
        }
    }

    /// Returns the nodes that a call to the active cluster tries first, and true if it needs no others.
    pub(super) fn preferred_nodes(&self) -> (Vec<Endpoint>, bool) {
        let Some(role) = self.choosing_role() else {
            return (Vec::new(), false);
        };
        let mut table = self.directory.table();
        table.active_nodes().map_or_else(Default::default, |nodes| {
            let preferred = nodes.preferred(role, |endpoint| self.pool.is_connected(endpoint));
            let is_enough = role == Role::Peer && nodes.is_majority(preferred.len());
            (preferred, is_enough)
        })
    }

    /// Returns the time at which a node stopped responding. A client without a role treats no node as silent.
    pub(super) fn silent_since(&self, endpoint: &Endpoint) -> Option<Instant> {
        self.role?;
        self.directory.silences().since(endpoint)
    }

    /// Probes a silent leader in the background, if that is due. Its response ends the detour through a follower.
    pub(super) fn probe_silent_leader(&self, leader: &Endpoint) {
        let interval = SILENT_LEADER_PROBE_EVERY + self.spread_within(None);
        if self.directory.silences().begin_probe(leader, interval) {
            self.spawn_probe(leader.clone());
        }
    }

    fn spawn_probe(&self, endpoint: Endpoint) {
        // A node closes a connection that carries no request, so a probe that gives up wastes its handshake.
        let shared = Self {
            connect_timeout: self.connect_timeout + self.spread_within(None) * 2,
            ..self.clone()
        };
        // The probe's timeouts end this task.
        tokio::spawn(async move { probe::ping(&shared, &endpoint).await.is_ok() });
    }

    /// Keeps watches away from a node until a probe reaches it again.
    pub(super) fn mark_down(&self, endpoint: &Endpoint) {
        if self.role.is_some() {
            self.directory.table().nodes.mark_down(endpoint, &*self.entropy);
        }
    }

    /// Takes the spread and the list of nodes from a response.
    pub(super) fn learn_nodes(&self, from: &Endpoint, metadata: &MetadataMap) {
        if self.role.is_none() {
            return;
        }
        let spread_ms = metadata
            .get(names::SPREAD_MS)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        let list = metadata
            .get_bin(names::NODES_BIN)
            .and_then(|value| NodeEndpoints::decode(value.to_bytes().ok()?).ok());
        let mut table = self.directory.table();
        table.nodes.set_spread(Duration::from_millis(spread_ms.unwrap_or(0)));
        if let Some(list) = list {
            table.merge_nodes(from, list, &*self.entropy);
        }
    }
}

/// Probes the nodes that are due, in the background. A probe also opens and authenticates the connection.
pub(super) fn start_probes(shared: &Arc<Shared>, current: Option<&Endpoint>) {
    let Some(role) = shared.choosing_role() else { return };
    let is_connected = |endpoint: &Endpoint| shared.pool.is_connected(endpoint);
    let is_strained = shared.is_strained();
    let mut table = shared.directory.table();
    if is_strained {
        table.nodes.postpone_reconnects();
    }
    let due = table
        .active_nodes()
        .map(|nodes| nodes.begin_probes(role, current, is_connected, &*shared.entropy));
    drop(table);
    for endpoint in due.unwrap_or_default() {
        shared.spawn_probe(endpoint);
    }
}
