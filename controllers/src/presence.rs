//! Tracks peer heartbeats on the leader, and replicates peer health.
//!
//! Heartbeats are the leader's soft state ([`statemachine::presence::Table`]). Only health transitions are replicated,
//! and the next leader resumes from them.

mod batches;
mod leases;
mod pause;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use raft::{Error, ServingPeriod};
use statemachine::{
    Change, ClusterId, Conditions, MeshState, ObservePeers, Outcome, PeerId, Request,
    load::Loads,
    plan::{hand_over, shard_troubles::Trouble},
    presence::{
        Findings, HealthFeed, HeartbeatState, MassSilence, OutstandingLeases, ReplicatedHealth, Report, Reports, Table,
        Terms,
    },
    record::{Health, Record},
};
use tokio::{sync::Notify, time::Instant};

use self::{
    batches::{RejectionBackoff, Transition, batch_len, record_bytes},
    leases::Leases,
    pause::LeasePause,
};
use crate::controller::{Controller, Node, PassOutcome};

/// Minimum interval between health checks. Every commit wakes this loop, and liveness needs no millisecond precision.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// After a longer gap between two checks, this node has stalled and may have missed heartbeats.
const STALL_MIN: Duration = Duration::from_millis(1_200);
/// Maximum number of commands per pass.
const BATCHES_MAX: usize = 4;

/// The peer heartbeats that this node receives as leader. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct HeartbeatTracker(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// `Some` while this node leads.
    table: Option<Table>,
    mass_silence: Option<MassSilence>,
    /// The peers that have reported that they are about to stop. Reading the set removes outdated entries.
    stopping: BTreeSet<PeerId>,
    /// The peers that have reported a failing shard. Reading the set removes outdated entries.
    failing: BTreeSet<PeerId>,
    /// The latest list of the shards loop.
    troubles: Vec<Trouble>,
    /// Number of transitions into each health state since the process started.
    transitions: BTreeMap<Health, u64>,
    peer_condition_signal: Arc<Notify>,
}

/// The response to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// Time for which the peer may serve, in ms from sending the heartbeat. 0 means that it may not serve.
    pub lease_ms: u64,
    /// Time until the peer's next heartbeat, in ms.
    pub next_ms: u64,
    /// Time after which any lease has expired, in ms.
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
        let lease_ms = table.record_heartbeat(peer, stored, received_ms, report);
        let terms = table.terms().with_lease(stored.lease_ms);
        // A peer that is not alive yet gets the shortest interval, so that it gets its lease soon.
        let next_ms = match stored.health {
            Health::Alive => terms.heartbeat_interval_ms(),
            Health::Unknown | Health::Suspect | Health::Dead => terms.fast_interval_ms(),
        };
        let longest_expiry_ms = table.longest_expiry_ms();
        if changed {
            inner.peer_condition_signal.notify_one();
        }
        Some(HeartbeatResponse {
            lease_ms,
            next_ms,
            longest_expiry_ms,
        })
    }

    /// Returns true if a suspect peer's last lease has expired. False if this node is not tracking heartbeats.
    #[must_use]
    pub fn lease_expired(&self, peer: &PeerId, stored: ReplicatedHealth, now_ms: u64) -> bool {
        let inner = self.0.lock();
        inner
            .table
            .as_ref()
            .is_some_and(|table| table.lease_expired(peer, stored, now_ms))
    }

    /// Returns true if every lease granted up to `since_ms` has expired. False if this node is not tracking heartbeats.
    pub(crate) fn leases_expired(&self, since_ms: u64, now_ms: u64) -> bool {
        let inner = self.0.lock();
        inner
            .table
            .as_ref()
            .is_some_and(|table| table.leases_expired(since_ms, now_ms))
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

    /// Returns the number of transitions into each health state since the process started.
    #[must_use]
    pub fn transitions(&self) -> BTreeMap<Health, u64> {
        self.0.lock().transitions.clone()
    }

    /// Counts the applied transitions. Apply skips a peer whose health changed meanwhile.
    fn record_applied(&self, changes: &[Change]) {
        let mut inner = self.0.lock();
        for change in changes {
            if let Some(Record::Peer(peer)) = &change.after {
                *inner.transitions.entry(peer.health).or_default() += 1;
            }
        }
    }
}

/// Detects peer health transitions while this node leads.
pub(crate) struct Presence {
    heartbeats: HeartbeatTracker,
    next: Instant,
    /// True if the local state includes all commits of earlier leaders and all proposals of this one.
    is_current: bool,
    /// The leadership in which the table began, and the time of the last check.
    checked: Option<(Option<ServingPeriod>, Instant)>,
    feed: HealthFeed,
    leases: Leases,
    pause: LeasePause,
    backoff: RejectionBackoff,
}

impl Presence {
    pub fn new(heartbeats: HeartbeatTracker) -> Self {
        Self {
            heartbeats,
            next: Instant::now(),
            is_current: false,
            checked: None,
            feed: HealthFeed::default(),
            leases: Leases::default(),
            pause: LeasePause::default(),
            backoff: RejectionBackoff::default(),
        }
    }

    /// Derives health transitions from the heartbeats received so far.
    fn evaluate(
        &mut self,
        mesh: &MeshState,
        period: Option<ServingPeriod>,
        terms: Terms,
        outstanding: OutstandingLeases,
        now_ms: u64,
    ) -> Findings {
        let changes = (!mesh.is_frozen()).then(|| self.feed.advance(mesh));
        let inner = &mut *self.heartbeats.0.lock();
        let table = inner.table.get_or_insert_with(|| Table::new(terms, now_ms));
        // Between two leaderships, another leader may have granted leases that this table does not know.
        let checked = self.checked.replace((period, Instant::now()));
        if checked.is_some_and(|(before, at)| before != period || at.elapsed() > STALL_MIN) {
            table.restart_timers(now_ms);
        }
        table.set_terms(terms, outstanding);
        // Leases continue during a freeze. A transition could not be committed, and would only cost its peer the lease.
        let Some(changes) = changes else {
            return Findings::default();
        };
        for peer in &changes.removed {
            table.forget(peer);
            inner.stopping.remove(peer);
            inner.failing.remove(peer);
        }
        let findings = table.evaluate(now_ms, changes.changed.into_iter());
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

    /// Proposes health transitions. Returns false if the command was rejected, in which case none was recorded.
    async fn propose(&self, node: &Node, transitions: &[Transition]) -> Result<bool, Error> {
        let request = Request {
            origin: node.origin("presence"),
            conditions: Conditions::default(),
            command: ObservePeers {
                seen: transitions.to_vec(),
            }
            .into(),
        };
        let committed = node.handle.propose(request, node.deadline()).await?;
        let why = match committed.unit().map(|recorded| &recorded.unit.outcome) {
            Some(Outcome::Applied { changes, events: _ }) => {
                self.heartbeats.record_applied(changes);
                return Ok(true);
            }
            Some(Outcome::Rejected(rejection)) => rejection.detail(),
            Some(Outcome::Staged { .. }) => "it awaits approval".to_owned(),
            Some(Outcome::Replayed { .. }) => "it took no effect".to_owned(),
            None => {
                return Err(Error::unavailable(
                    "cannot record peer health: the mesh takes no writes here",
                ));
            }
        };
        let (peers, first) = (transitions.len(), transitions.first().map(|(peer, ..)| peer.as_str()));
        tracing::warn!(peers, first, reason = %why, "cannot record peer health; retrying later");
        Ok(false)
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        let mut inner = self.heartbeats.0.lock();
        (inner.table, inner.mass_silence) = (None, None);
        inner.stopping.clear();
        inner.failing.clear();
    }
}

impl Controller for Presence {
    fn name(&self) -> &'static str {
        "presence"
    }

    fn period(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn runs_while_frozen(&self) -> bool {
        true
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let wait = self.next.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            return Ok(PassOutcome::Again(wait));
        }
        self.next = Instant::now() + CHECK_INTERVAL;
        // The state must be current, because it determines if a peer has been suspect long enough to be dead.
        let view = match self.is_current {
            true => node.handle.view(),
            false => node.handle.confirm_leadership(node.deadline()).await?,
        };
        let mesh = &view.state().mesh;
        if mesh.feature_level() < 2 {
            return Ok(PassOutcome::Idle);
        }
        self.is_current = false;
        let now_ms = node.handle.mesh_time_ms()?;
        let terms = Terms {
            lease_ms: self.leases.grantable_ms(&view, now_ms)?,
            ..Terms::of(mesh.settings())
        };
        let outstanding = OutstandingLeases {
            longest_ms: self.leases.longest_ms(&view, now_ms)?,
            has_lost: self.pause.update(&view)? && !statemachine::is_planted("unpaused-leases"),
        };
        // Read after the view, so that the view is not from a later leadership.
        let period = *node.handle.watch_serving().borrow();
        let findings = self.evaluate(mesh, period, terms, outstanding, now_ms);
        if let Some(expiry_ms) = findings.next_expiry_ms {
            self.next = self
                .next
                .min(Instant::now() + Duration::from_millis(expiry_ms - now_ms).max(CHECK_INTERVAL / 10));
        }
        let mut transitions = findings.transitions;
        self.backoff.filter_transitions(&mut transitions, Instant::now());
        let (mut remaining, mut refused) = (transitions.as_slice(), false);
        for _ in 0..BATCHES_MAX {
            let max = self.backoff.batch_max;
            let (chunk, _) = remaining.split_at(batch_len(remaining, max, |peer| record_bytes(mesh, peer)));
            if chunk.is_empty() {
                break;
            }
            for (peer, from, to) in chunk {
                tracing::info!(%peer, from = from.as_str(), to = to.as_str(), "peer health changed");
            }
            let recorded = self.propose(node, chunk).await?;
            refused |= !recorded;
            remaining = remaining
                .split_at(self.backoff.record_outcome(chunk, recorded, Instant::now()))
                .1;
        }
        if transitions.is_empty() && self.pause.needs_commit(mesh, now_ms) {
            // A command without transitions commits only the mesh time.
            self.propose(node, &[]).await?;
            self.next = Instant::now();
        }
        self.is_current = true;
        // A rejected command is not retried immediately, because the rejection may apply to any peer.
        if !remaining.is_empty() && !refused {
            self.next = Instant::now();
        }
        let wait = self.next.saturating_duration_since(Instant::now());
        Ok(PassOutcome::Again(wait))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use statemachine::{
        ClusterId,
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
