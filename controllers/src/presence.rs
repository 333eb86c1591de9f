//! The leader hears the peers: it keeps what they say of themselves, and has replicated how they are.
//!
//! What is heard is soft state of one leader ([`statemachine::presence::Table`]); only transitions become commands, so that the
//! next leader goes on from there.

mod batches;
mod leases;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use raft::Error;
use statemachine::{
    Change, ClusterId, Conditions, MeshState, ObservePeers, Outcome, PeerId, Request,
    load::Loads,
    plan::hand_over,
    presence::{Findings, Heard, Known, MassSilence, Out, Report, Reports, Table, Terms},
    record::{Health, Record},
};
use tokio::{sync::Notify, time::Instant};

use self::{
    batches::{Refused, Seen, batch, record_bytes},
    leases::{Forked, Leases},
};
use crate::controller::{Controller, Node, Pass};

/// From one look at the peers to the next. The state changes all the time, and lateness is no matter of milliseconds.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The most commands of one pass.
const BATCHES_MAX: usize = 4;

/// What this node hears of peers while it leads. Cloning shares it.
#[derive(Debug, Clone, Default)]
pub struct Hearing(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// While this node leads.
    table: Option<Table>,
    mass_silence: Option<MassSilence>,
    /// How peers were found to be, and how many of them, since the start.
    transitions: BTreeMap<Health, u64>,
    condition_changed: Arc<Notify>,
}

/// What a heartbeat is answered with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Answer {
    /// For how long the peer may serve, in ms from when it sent the heartbeat; 0: it may not.
    pub lease_ms: u64,
    /// When it is to send the next.
    pub next_ms: u64,
}

impl Hearing {
    /// Takes a heartbeat that came in at `received_ms` of mesh time. Leadership was confirmed since, and `known` is how the
    /// state then had the peer. None while this node does not listen.
    #[must_use]
    pub fn beat(&self, peer: &PeerId, known: Known, received_ms: u64, report: Report) -> Option<Answer> {
        let mut inner = self.0.lock();
        let table = inner.table.as_mut()?;
        let previous = table.heard(peer).map(|heard| heard.report.condition);
        let changed = previous.unwrap_or_default() != report.condition;
        let lease_ms = table.beat(peer, known, received_ms, report);
        let every_ms = table.terms().beat_every_ms();
        // Whoever waits to be alive is not kept waiting for long.
        let next_ms = match known.health {
            Health::Alive => every_ms,
            Health::Unknown | Health::Suspect | Health::Dead => table.terms().beat_soonest_ms(),
        };
        if changed {
            inner.condition_changed.notify_one();
        }
        Some(Answer { lease_ms, next_ms })
    }

    /// Returns true if a suspect peer's last lease has expired; false while this node does not listen.
    #[must_use]
    pub fn lease_expired(&self, peer: &PeerId, known: Known, now_ms: u64) -> bool {
        let inner = self.0.lock();
        inner
            .table
            .as_ref()
            .is_some_and(|table| table.lease_expired(peer, known, now_ms))
    }

    /// Returns the latest heartbeat of every peer; `None` while this node does not listen.
    #[must_use]
    pub fn reports(&self) -> Option<Reports> {
        self.0.lock().table.as_ref().map(|table| table.reports().clone())
    }

    /// Counts the live peers that report a cluster as reachable, as unreachable, and not at all.
    #[must_use]
    pub fn reach(&self, mesh: &MeshState, cluster: &ClusterId) -> (u64, u64, u64) {
        let reports = self.reports().unwrap_or_default();
        let (mut reachable, mut unreachable, mut unknown) = (0, 0, 0);
        for peer in mesh.peers_after(None).filter(|peer| peer.health == Health::Alive) {
            match reports.get(&peer.id).map(|heard| &heard.report) {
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
        let inner = self.0.lock();
        let mut reports = inner.table.iter().flat_map(Table::reports);
        reports.any(|(peer, heard)| {
            heard.report.condition.is_stopping() && mesh.shards_owned(peer) + mesh.shards_coming(peer) > 0
        })
    }

    /// Returns the signal that wakes the shards loop when a peer reports another condition.
    pub(crate) fn condition_changed(&self) -> Arc<Notify> {
        Arc::clone(&self.0.lock().condition_changed)
    }

    /// What was heard of each of these peers; nothing while this node does not listen.
    #[must_use]
    pub fn of(&self, peers: &[PeerId]) -> Vec<Option<Heard>> {
        let inner = self.0.lock();
        let heard = |peer| inner.table.as_ref().and_then(|table| table.heard(peer)).cloned();
        peers.iter().map(heard).collect()
    }

    /// Why none of the peers that stay is declared dead at the moment, if anything keeps this node from it.
    #[must_use]
    pub fn mass_silence(&self) -> Option<MassSilence> {
        self.0.lock().mass_silence
    }

    /// How many peers were found to be in each health since the start.
    #[must_use]
    pub fn transitions(&self) -> BTreeMap<Health, u64> {
        self.0.lock().transitions.clone()
    }

    /// Takes note that what was proposed of these peers was applied, and what it changed: a peer that was seen otherwise by
    /// then is left out.
    fn settle(&self, proposed: &[Seen], changes: &[Change]) {
        let mut inner = self.0.lock();
        if let Some(table) = inner.table.as_mut() {
            table.settled(proposed.iter().map(|(peer, ..)| peer));
        }
        for change in changes {
            if let Some(Record::Peer(peer)) = &change.after {
                *inner.transitions.entry(peer.health).or_default() += 1;
            }
        }
    }
}

/// Looks who is there while this node leads, and who is not.
pub(crate) struct Presence {
    hearing: Hearing,
    next: Instant,
    /// Whether the state is known to have everything that leaders before have decided, and what this one has proposed.
    settled: bool,
    leases: Leases,
    forked: Forked,
    refused: Refused,
}

impl Presence {
    pub fn new(hearing: Hearing) -> Self {
        Self {
            hearing,
            next: Instant::now(),
            settled: false,
            leases: Leases::default(),
            forked: Forked::default(),
            refused: Refused::default(),
        }
    }

    /// What follows from what was heard by now.
    fn judge(&self, mesh: &MeshState, terms: Terms, out: Out, now_ms: u64) -> Findings {
        let mut inner = self.hearing.0.lock();
        let table = inner.table.get_or_insert_with(|| Table::new(terms, now_ms));
        table.set_terms(terms, out);
        // Leases go on during a freeze. A verdict could not be committed, and would only cost its peer the lease.
        if mesh.is_frozen() {
            return Findings::default();
        }
        table.retain(|peer| mesh.peer(peer).is_some());
        let findings = table.judge(now_ms, Known::all(mesh));
        let before = std::mem::replace(&mut inner.mass_silence, findings.mass_silence);
        match (before, findings.mass_silence) {
            (None, Some(MassSilence { silent, of })) => tracing::warn!(
                silent,
                of,
                "too many peers are silent at once: it is the network or this node, and of those that stay nobody is declared dead"
            ),
            (Some(_), None) => tracing::info!("the peers are heard again, or few enough are silent"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        findings
    }

    /// Has it replicated how these peers are. False where it was refused: then nothing of it was.
    async fn propose(&self, node: &Node, seen: &[Seen]) -> Result<bool, Error> {
        let request = Request {
            origin: node.origin("presence"),
            conditions: Conditions::default(),
            command: ObservePeers { seen: seen.to_vec() }.into(),
        };
        let committed = node.handle.propose(request, node.deadline()).await?;
        let why = match committed.unit().map(|recorded| &recorded.unit.outcome) {
            Some(Outcome::Applied { changes, events: _ }) => {
                self.hearing.settle(seen, changes);
                return Ok(true);
            }
            Some(Outcome::Rejected(rejection)) => rejection.detail(),
            Some(Outcome::Staged { .. }) => "it waits for a second person".to_owned(),
            Some(Outcome::Replayed { .. }) => "it took no effect".to_owned(),
            None => {
                return Err(Error::unavailable(
                    "cannot record peer health: the mesh takes no writes here",
                ));
            }
        };
        let (peers, first) = (seen.len(), seen.first().map(|(peer, ..)| peer.as_str()));
        tracing::warn!(peers, first, reason = %why, "how peers are seen could not be recorded; it is tried again later");
        Ok(false)
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        let mut inner = self.hearing.0.lock();
        (inner.table, inner.mass_silence) = (None, None);
    }
}

impl Controller for Presence {
    fn name(&self) -> &'static str {
        "presence"
    }

    fn period(&self) -> Duration {
        LOOK_EVERY
    }

    fn runs_while_frozen(&self) -> bool {
        true
    }

    async fn pass(&mut self, node: &Node) -> Result<Pass, Error> {
        let wait = self.next.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            return Ok(Pass::Again(wait));
        }
        self.next = Instant::now() + LOOK_EVERY;
        // Whether a suspicion is old enough to be a death is judged by the state, so it has to be all of it.
        let view = match self.settled {
            true => node.handle.view(),
            false => node.handle.confirm_leadership(node.deadline()).await?,
        };
        let mesh = &view.state().mesh;
        if mesh.feature_level() < 2 {
            return Ok(Pass::Idle);
        }
        self.settled = false;
        let now_ms = node.handle.mesh_time_ms()?;
        let terms = Terms::of(mesh.settings());
        let out = Out {
            longest_ms: self.leases.longest_ms(&view, now_ms)?,
            forked_ms: self.forked.at_ms(&view)?,
        };
        let mut seen = self.judge(mesh, terms, out, now_ms).seen;
        self.refused.leave_out(&mut seen, Instant::now());
        let (mut rest, mut refused) = (seen.as_slice(), false);
        for _ in 0..BATCHES_MAX {
            let most = self.refused.most;
            let (now, _) = rest.split_at(batch(rest, most, |peer| record_bytes(mesh, peer)));
            if now.is_empty() {
                break;
            }
            for (peer, from, to) in now {
                tracing::info!(%peer, from = from.word(), to = to.word(), "a peer is seen otherwise");
            }
            let recorded = self.propose(node, now).await?;
            refused |= !recorded;
            rest = rest.split_at(self.refused.note(now, recorded, Instant::now())).1;
        }
        self.settled = true;
        // What was refused is not tried again at once: it may be refused whoever it is about.
        if !rest.is_empty() && !refused {
            self.next = Instant::now();
        }
        let wait = self.next.saturating_duration_since(Instant::now());
        Ok(Pass::Again(wait))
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
        let mut world = World::of(5);
        let seen = (0..4).map(|n| (peer(n), Health::Unknown, Health::Alive)).collect();
        assert!(world.run(ObservePeers { seen }.into()));
        let (hearing, west) = (Hearing::default(), ClusterId::new("west").unwrap());
        hearing.0.lock().table = Some(Table::new(Terms::default(), 0));
        for (n, reaches) in [(0, true), (1, true), (2, false), (4, false)] {
            let mut report = Report::default();
            match reaches {
                true => report.reachable_clusters.push(west.clone()),
                false => report.unreachable_clusters.push(west.clone()),
            }
            let known = Known::of(world.mesh().peer(&peer(n)).unwrap());
            hearing.beat(&peer(n), known, 1, report).unwrap();
        }
        assert_eq!(hearing.reach(world.mesh(), &west), (2, 1, 1));
        assert_eq!(hearing.reach(world.mesh(), &"east".parse().unwrap()), (0, 0, 4));
    }

    #[test]
    fn only_what_was_applied_is_settled_and_counted() {
        let hearing = Hearing::default();
        let terms = Terms::default();
        let known = Known {
            health: Health::Alive,
            since_ms: 0,
            going: false,
            joined: None,
            may_serve: true,
        };
        let mut table = Table::new(terms, 0);
        let ids = [id(0), id(1)];
        let proposed = table
            .judge(terms.suspect_after_ms, ids.iter().map(|id| (id, known)))
            .seen;
        assert_eq!(proposed.len(), 2);
        hearing.0.lock().table = Some(table);
        let lease_ms = || {
            let now_ms = terms.suspect_after_ms + 1;
            let answer = hearing.beat(&id(0), known, now_ms, Report::default());
            answer.unwrap().lease_ms
        };
        assert_eq!(lease_ms(), 0, "it is not known yet what came of it");
        // The other one was seen otherwise by then, so nothing was changed of it.
        let change = Change {
            before: Some(record(id(0), Health::Alive)),
            after: Some(record(id(0), Health::Suspect)),
        };
        hearing.settle(&proposed, &[change]);
        assert_eq!(hearing.transitions(), BTreeMap::from([(Health::Suspect, 1)]));
        assert_eq!(lease_ms(), terms.lease_ms);
    }
}
