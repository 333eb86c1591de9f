//! The peer heartbeats that the leader has received. They are soft state, and are not replicated.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use serving::{Live, ProxyMeters};
use statemachine::{
    Change, ClusterId, MeshState, PeerId,
    load::Loads,
    plan::{hand_over, shard_troubles::Trouble},
    presence::{
        EarlierSilences, Findings, HealthChanges, HeartbeatState, Leases, MassSilence, PeerAhead, PeersAhead,
        ReplicatedHealth, Report, Reports, RequestCounts, Table, Terms,
    },
    record::{Health, Namespace, Record},
};
use tokio::sync::Notify;

/// Fewer peers reach a new leader at once, because they do not spread their retries.
const CROWD_MIN: usize = 256;

/// The peer heartbeats that this node receives as leader. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct HeartbeatTracker(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// `Some` while this node leads.
    table: Option<Table>,
    /// The silences that this node's last table had observed.
    earlier_silences: EarlierSilences,
    mass_silence: Option<MassSilence>,
    /// True while the outcome of this node's last health transitions is unknown. It outlasts the table.
    is_proposing: bool,
    /// True while this leader is short of CPU time.
    is_strained: bool,
    /// The peers that have reported that they are about to stop. Reading the set removes outdated entries.
    stopping: BTreeSet<PeerId>,
    /// The peers that have reported a failing shard. Reading the set removes outdated entries.
    failing: BTreeSet<PeerId>,
    /// The latest list of the shards loop.
    troubles: Vec<Trouble>,
    /// The latest result of the serving loop.
    live: Option<Arc<Live>>,
    /// The requests that have failed at proxies during this leadership.
    proxies: ProxyMeters,
    /// Number of transitions into each health state since the process started.
    transitions: BTreeMap<Health, u64>,
    peer_condition_signal: Arc<Notify>,
}

/// The response to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// Time for which the peer may serve, in ms from sending the heartbeat. 0 grants nothing.
    pub lease_ms: u64,
    /// The keeping lease, in ms from sending the heartbeat. It is 0 unless leases are paused.
    pub keeping_ms: u64,
    /// Time until the peer's next heartbeat, in ms.
    pub next_ms: u64,
    /// Time after which any lease of the peer has expired, in ms.
    pub longest_expiry_ms: u64,
}

impl HeartbeatTracker {
    /// Records a heartbeat received at mesh time `received_ms`. The caller must have confirmed leadership since, and
    /// read `stored` from the confirmed state. Returns `None` if this node is not tracking heartbeats.
    #[must_use]
    pub fn record_heartbeat(
        &self,
        peer: &PeerId,
        stored: ReplicatedHealth,
        received_ms: u64,
        report: Report,
    ) -> Option<HeartbeatResponse> {
        let inner = &mut *self.0.lock();
        let table = inner.table.as_mut()?;
        inner
            .stopping
            .extend(report.condition.is_stopping().then(|| peer.clone()));
        inner
            .failing
            .extend((!report.failures.is_empty()).then(|| peer.clone()));
        let summary = |report: &Report| (report.condition, report.failures.len());
        let changed = table
            .state_of(peer)
            .map(|state| summary(&state.report))
            .unwrap_or_default()
            != summary(&report);
        // While a crowd still arrives at a new leader, the others may wait for their handshakes or retries.
        let is_arrival = matches!(stored.health, Health::Alive | Health::Suspect) && table.state_of(peer).is_none();
        if is_arrival && table.reports().len() >= CROWD_MIN {
            table.record_strain(received_ms);
        }
        let lease_ms = table.record_heartbeat(peer, stored, received_ms, report);
        let terms = table.terms_of(peer, stored);
        // A peer that is not alive yet gets the shortest interval, so that it gets its lease soon. Under strain,
        // thousands may be late at once, and their further heartbeats would keep them late.
        let next_ms = match stored.health {
            Health::Alive => terms.heartbeat_interval_ms(),
            Health::Suspect | Health::Dead if inner.is_strained => terms.heartbeat_interval_ms(),
            Health::Unknown | Health::Suspect | Health::Dead => terms.fast_interval_ms(),
        };
        let longest_expiry_ms = table.own_expiry_ms(peer, stored);
        if changed {
            inner.peer_condition_signal.notify_one();
        }
        Some(HeartbeatResponse {
            lease_ms,
            keeping_ms: table.keeping_lease_ms(peer, stored),
            next_ms,
            longest_expiry_ms,
        })
    }

    /// Records that a peer is ahead of this cluster. Returns false if this node is not tracking heartbeats.
    #[must_use]
    pub fn record_ahead(&self, peer: PeerAhead, now_ms: u64) -> bool {
        let mut inner = self.0.lock();
        let Some(table) = &mut inner.table else {
            return false;
        };
        if !table.peers_ahead().contains(&peer) {
            tracing::error!(peer = %peer.id, "peer has seen a history that this cluster lacks; see `mesh status`");
        }
        table.record_ahead(peer, now_ms);
        true
    }

    /// Returns the peers that are ahead of this cluster. Empty unless this node leads.
    #[must_use]
    pub fn peers_ahead(&self) -> PeersAhead {
        let inner = self.0.lock();
        let ahead = inner.table.as_ref().map(Table::peers_ahead);
        ahead.cloned().unwrap_or_default()
    }

    /// Returns true if a successor may take a suspect peer's name. False if this node is not tracking heartbeats.
    #[must_use]
    pub fn lease_expired(&self, peer: &PeerId, stored: ReplicatedHealth, now_ms: u64) -> bool {
        let inner = self.0.lock();
        inner
            .table
            .as_ref()
            .is_some_and(|table| table.lease_expired(peer, stored, now_ms))
    }

    /// Returns the suspect peers whose last lease has run out. Empty unless this node leads.
    pub(crate) fn peers_without_lease(&self, mesh: &MeshState, now_ms: u64) -> BTreeSet<PeerId> {
        // Heartbeats wait for the lock, so the scan of all peers comes first.
        let mut peers = Vec::from_iter(mesh.peers_after(None).filter(|peer| peer.health == Health::Suspect));
        let inner = self.0.lock();
        let Some(table) = &inner.table else {
            return BTreeSet::new();
        };
        peers.retain(|peer| table.has_run_out_of_lease(&peer.id, ReplicatedHealth::of(peer), now_ms));
        peers.into_iter().map(|peer| peer.id.clone()).collect()
    }

    /// Returns true if every lease that was granted on a namespace's shards up to `since_ms` has expired.
    /// False if this node is not tracking heartbeats.
    pub(crate) fn leases_expired(&self, namespace: &Namespace, since_ms: u64, now_ms: u64) -> bool {
        let inner = self.0.lock();
        let Some(table) = &inner.table else {
            return false;
        };
        let of_joined = table.leases().of_name(namespace.service_name());
        // Registered peers hold the shards of a namespace without a service too.
        let of_others = table.leases().of(namespace.service.as_ref());
        let expiry_ms = table
            .service_expiry_ms(of_joined)
            .max(table.service_expiry_ms(of_others));
        now_ms.saturating_sub(since_ms) >= expiry_ms
    }

    /// Returns the latest heartbeat of every peer, or `None` if this node is not tracking heartbeats.
    #[must_use]
    pub fn reports(&self) -> Option<Reports> {
        self.0.lock().table.as_ref().map(|table| table.reports().clone())
    }

    /// Counts the live peers that report a cluster as reachable, as unreachable, and not at all.
    #[must_use]
    pub fn count_reachability(&self, mesh: &MeshState, cluster: &ClusterId) -> (u64, u64, u64) {
        let reports = self.reports().unwrap_or_default();
        let (mut reachable, mut unreachable, mut unknown) = (0, 0, 0);
        for peer in mesh.peers_after(None).filter(|peer| peer.health == Health::Alive) {
            match reports.get(&peer.id).map(|state| &state.report) {
                Some(report) if report.unreachable_clusters.contains(cluster) => unreachable += 1,
                Some(report) if report.reachable_clusters.contains(cluster) => reachable += 1,
                Some(_) | None => unknown += 1,
            }
        }
        (reachable, unreachable, unknown)
    }

    /// Returns true if a peer owns shards and none of them can move to another peer.
    #[must_use]
    pub fn hand_over_is_stuck(&self, mesh: &MeshState, loads: &Loads, peer: &PeerId) -> bool {
        let reports = self.reports().unwrap_or_default();
        hand_over::is_stuck(mesh, loads, peer, |other| Some(reports.get(other)?.report.condition))
    }

    /// Returns true if a peer that is about to stop owns a shard or is the target of a move.
    pub(crate) fn has_stopping_owner(&self, mesh: &MeshState) -> bool {
        let Inner { table, stopping, .. } = &mut *self.0.lock();
        let mut has_owner = false;
        stopping.retain(|peer| {
            let state = table.as_ref().and_then(|table| table.state_of(peer));
            let is_stopping = state.is_some_and(|state| state.report.condition.is_stopping());
            let is_owner =
                is_stopping && mesh.owned_count(peer) + mesh.incoming_count(peer) + mesh.read_count(peer) > 0;
            has_owner |= is_owner;
            // A dead peer gets no shards before its next heartbeat, which adds it again.
            is_owner || (is_stopping && mesh.peer(peer).is_none_or(|peer| peer.health != Health::Dead))
        });
        has_owner
    }

    /// Returns the signal that wakes the shards loop when a peer reports another condition or failure.
    pub(crate) fn peer_condition_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.0.lock().peer_condition_signal)
    }

    /// Returns the latest heartbeat of each of these peers. All are `None` if this node is not tracking heartbeats.
    #[must_use]
    pub fn states_of(&self, peers: &[PeerId]) -> Vec<Option<HeartbeatState>> {
        let inner = self.0.lock();
        let state = |peer| inner.table.as_ref().and_then(|table| table.state_of(peer)).cloned();
        peers.iter().map(state).collect()
    }

    /// Returns the current mass silence, if any. During one, peers that are not leaving are not declared dead.
    #[must_use]
    pub fn mass_silence(&self) -> Option<MassSilence> {
        self.0.lock().mass_silence
    }

    /// Returns the latest heartbeats that report a failing shard.
    pub(crate) fn reports_with_failures(&self) -> Reports {
        let Inner { table, failing, .. } = &mut *self.0.lock();
        let mut reports = Reports::new();
        failing.retain(|peer| {
            let state = table.as_ref().and_then(|table| table.reports().get(peer));
            let state = state.filter(|state| !state.report.failures.is_empty());
            reports.extend(state.map(|state| (peer.clone(), Arc::clone(state))));
            state.is_some()
        });
        reports
    }

    /// Returns the shards that fail on their peers or crash them. Empty unless this node leads.
    #[must_use]
    pub fn troubles(&self) -> Vec<Trouble> {
        self.0.lock().troubles.clone()
    }

    pub(crate) fn set_troubles(&self, troubles: Vec<Trouble>) {
        self.0.lock().troubles = troubles;
    }

    /// Returns the latest observations, if this node leads.
    #[must_use]
    pub fn live(&self) -> Option<Arc<Live>> {
        self.0.lock().live.clone()
    }

    /// Publishes a pass of the serving loop, with the proxies' requests added. `None` ends the leadership.
    pub(crate) fn set_live(&self, mut live: Option<Arc<Live>>) {
        let inner = &mut *self.0.lock();
        match live.as_mut().map(Arc::make_mut) {
            Some(live) => inner.proxies.add_to(&mut live.traffic, live.at_ms),
            None => inner.proxies = ProxyMeters::default(),
        }
        inner.live = live;
    }

    /// Adds the requests that a proxy of a service has counted. `keys` are the proxy's key rules.
    pub fn record_proxy_requests(&self, service: &str, counts: RequestCounts, keys: Vec<String>, wall_ms: u64) {
        let inner = &mut *self.0.lock();
        if inner.live.is_some() {
            inner.proxies.record(service, counts, keys, wall_ms);
        }
    }

    /// Returns the lease of each service, with its pause; `None` until this node leads and knows them.
    #[must_use]
    pub fn leases(&self) -> Option<Leases> {
        self.0.lock().table.as_ref().map(|table| table.leases().clone())
    }

    /// Returns the number of transitions into each health state since the process started.
    #[must_use]
    pub fn transitions(&self) -> BTreeMap<Health, u64> {
        self.0.lock().transitions.clone()
    }

    /// Records whether this node is short of CPU time for its clients.
    pub fn set_strained(&self, is_strained: bool) {
        self.0.lock().is_strained = is_strained;
    }

    /// Gives the table the latest state, and starts tracking heartbeats if this node does not yet.
    /// After a gap in which heartbeats may have been missed, all timers restart.
    pub(super) fn update(&self, terms: Terms, leases: Leases, changes: HealthChanges<'_>, has_gap: bool, now_ms: u64) {
        let inner = &mut *self.0.lock();
        let table = inner.table.get_or_insert_with(|| {
            let mut table = Table::with_leases(terms, leases.clone(), now_ms);
            table.continue_silences(std::mem::take(&mut inner.earlier_silences));
            table
        });
        if has_gap {
            table.restart_timers(now_ms);
        }
        if inner.is_strained {
            table.record_strain(now_ms);
        }
        table.set_terms(terms, leases);

        for peer in &changes.removed {
            table.forget(peer);
            inner.stopping.remove(peer);
            inner.failing.remove(peer);
        }
        table.update(changes.changed.into_iter());
    }

    /// Derives the health transitions that are due.
    pub(super) fn evaluate(&self, now_ms: u64) -> Findings {
        let inner = &mut *self.0.lock();
        let Some(table) = &mut inner.table else {
            return Findings::default();
        };
        let findings = table.evaluate(now_ms, std::iter::empty());
        let before = std::mem::replace(&mut inner.mass_silence, findings.mass_silence);
        match (before, findings.mass_silence) {
            (None, Some(MassSilence { silent, total: of })) => tracing::warn!(
                silent,
                of,
                "too many peers of a service are silent at once: suspecting the network or this node, so their shards wait"
            ),
            (Some(_), None) => tracing::info!("mass silence ended"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        findings
    }

    pub(super) fn set_proposing(&self, is_proposing: bool) {
        self.0.lock().is_proposing = is_proposing;
    }

    /// Returns true if a suspicion may still be committed, although the table that knew of it is gone.
    pub(super) fn has_forgotten_proposal(&self) -> bool {
        let inner = self.0.lock();
        inner.is_proposing && inner.table.is_none() && !statemachine::is_planted("unawaited-suspicion")
    }

    /// Forgets all heartbeats, when this node stops leading.
    pub(super) fn stop_tracking(&self) {
        let mut inner = self.0.lock();
        if let Some(table) = inner.table.take() {
            inner.earlier_silences = table.silences();
        }
        inner.mass_silence = None;
        inner.stopping.clear();
        inner.failing.clear();
    }

    /// Counts the applied transitions. Apply skips a peer whose health changed meanwhile.
    pub(super) fn record_applied(&self, changes: &[Change]) {
        let mut inner = self.0.lock();
        for change in changes {
            if let Some(Record::Peer(peer)) = &change.after {
                *inner.transitions.entry(peer.health).or_default() += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use statemachine::{
        ObservePeers,
        record::{Attributes, Meta, Peer, PeerSpec, PeerStatus},
    };

    use super::*;

    fn id(number: usize) -> PeerId {
        PeerId::new(&format!("p{number}")).unwrap()
    }

    fn record(id: PeerId, health: Health) -> Record {
        let spec = PeerSpec {
            cluster: ClusterId::new("c1").unwrap(),
            role: String::new(),
            region: String::new(),
            zone: String::new(),
            endpoints: vec!["p.example:7000".to_owned()],
            labels: Attributes::default(),
            metadata: Attributes::default(),
            weight: 100,
        };
        Record::Peer(Arc::new(Peer {
            id,
            spec,
            status: PeerStatus::Active,
            status_before_drain: None,
            health,
            health_since_ms: 1,
            joined: None,
            operation: None,
            status_reason: String::new(),
            meta: Meta::default(),
        }))
    }

    #[test]
    fn reachability_counts_only_live_peers() {
        use crate::world::{World, peer};
        let mut world = World::with_peers(5);
        let seen = (0..4).map(|n| (peer(n), Health::Unknown, Health::Alive)).collect();
        assert!(world.run(ObservePeers { seen }.into()));
        let (heartbeats, west) = (HeartbeatTracker::default(), ClusterId::new("west").unwrap());
        heartbeats.0.lock().table = Some(Table::new(Terms::default(), 0));
        for (n, reaches) in [(0, true), (1, true), (2, false), (4, false)] {
            let mut report = Report::default();
            match reaches {
                true => report.reachable_clusters.push(west.clone()),
                false => report.unreachable_clusters.push(west.clone()),
            }
            let known = ReplicatedHealth::of(world.mesh().peer(&peer(n)).unwrap());
            heartbeats.record_heartbeat(&peer(n), known, 1, report).unwrap();
        }
        assert_eq!(heartbeats.count_reachability(world.mesh(), &west), (2, 1, 1));
        assert_eq!(
            heartbeats.count_reachability(world.mesh(), &"east".parse().unwrap()),
            (0, 0, 4)
        );
    }

    #[test]
    fn late_peers_send_no_faster_heartbeats_to_a_strained_leader() {
        let (heartbeats, terms) = (HeartbeatTracker::default(), Terms::default());
        heartbeats.0.lock().table = Some(Table::new(terms, 0));
        let next_ms = |health| {
            let Record::Peer(peer) = record(id(0), health) else {
                return None;
            };
            let response = heartbeats.record_heartbeat(&id(0), ReplicatedHealth::of(&peer), 1, Report::default());
            Some(response?.next_ms)
        };
        let (fast, usual) = (Some(terms.fast_interval_ms()), Some(terms.heartbeat_interval_ms()));
        for (is_strained, expected) in [(true, [fast, usual, usual]), (false, [fast; 3])] {
            heartbeats.set_strained(is_strained);
            assert_eq!([Health::Unknown, Health::Suspect, Health::Dead].map(next_ms), expected);
        }
    }

    #[test]
    fn new_leader_suspects_no_peer_while_a_crowd_still_arrives() {
        for (at_once, suspected_at_s) in [(10, 5), (CROWD_MIN, 20)] {
            let heartbeats = HeartbeatTracker::default();
            heartbeats.0.lock().table = Some(Table::new(Terms::default(), 0));
            let Record::Peer(silent) = record(id(1_000), Health::Alive) else {
                unreachable!();
            };
            let alive = ReplicatedHealth::of(&silent);
            let arrive = |number, at_ms| heartbeats.record_heartbeat(&id(number), alive, at_ms, Report::default());
            assert!((0..at_once).all(|number| arrive(number, 0).is_some()));
            let ids = Vec::from_iter((0..at_once + 16).map(id).chain([silent.id.clone()]));
            let suspected = (1..60).find(|second| {
                arrive(at_once + (*second).min(15), *second as u64 * 1_000).unwrap();
                let (mut inner, peers) = (heartbeats.0.lock(), ids.iter().map(|id| (id, None, alive)));
                let findings = inner.table.as_mut().unwrap().evaluate(*second as u64 * 1_000, peers);
                findings.transitions.iter().any(|(peer, ..)| *peer == silent.id)
            });
            assert_eq!(suspected, Some(suspected_at_s));
        }
    }

    #[test]
    fn only_applied_transitions_are_counted() {
        let heartbeats = HeartbeatTracker::default();
        let change = Change {
            before: Some(record(id(0), Health::Alive)),
            after: Some(record(id(0), Health::Suspect)),
        };
        heartbeats.record_applied(&[change]);
        assert_eq!(heartbeats.transitions(), BTreeMap::from([(Health::Suspect, 1)]));
    }
}
