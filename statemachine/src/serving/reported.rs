//! Turns peers' reports into observations. A peer speaks only for its own shards, and about peers of its own service.

use std::collections::{BTreeMap, BTreeSet};

use statemachine_rules::is_planted;

use super::{
    merge::{TOLERANCE_MS, join_ranges},
    pass::Input,
    resumption::Resumption,
    tracks::Evidence,
    traffic::Meters,
    unwatched::Unwatched,
};
use crate::{
    NamespaceId, PeerId, Revision,
    presence::{Condition, FAILURE_CHARS_MAX, HeartbeatState, Obstacle, ObstacleKind, ShardCall},
    record::{Cause, Health, MoveStep, Namespace, Observation, Ownership, Peer, Shard, ShardId},
};

/// A peer counts as responding for this time after a heartbeat or a successful request.
const RECENT_MS: u64 = 5_000;
/// A heartbeat this long after the first failed connection shows that the target had not just exited.
const SURVIVED_MS: u64 = 1_000;
/// A peer reports only obstacles that have lasted this long.
const REPORTED_AFTER_MS: u64 = 1_000;
/// A suspicion that is less late is not worth a write.
const LATE_SUSPICION_MS: u64 = 2_000;
/// After this many timely heartbeats of one peer, all others have had their chance.
const STEADY_MIN: u32 = 3;

/// The observations of each namespace.
pub(super) type Entries = BTreeMap<NamespaceId, Vec<Observation>>;

fn needs_lease(namespace: &Namespace) -> bool {
    namespace.ownership == Ownership::Exclusive
}

/// Returns a peer's words with its name, within the limit of a note.
fn quote(peer: &PeerId, words: &str) -> String {
    format!("{peer} reports: {words}")
        .chars()
        .take(FAILURE_CHARS_MAX)
        .collect()
}

/// Returns true if a peer's view lacks a revision. One that reports no view sends 0.
pub(super) fn lacks(heartbeat: &HeartbeatState, revision: Revision) -> bool {
    (1..revision.0).contains(&heartbeat.report.seen_revision.0)
}

/// Returns the evidence from an owner's heartbeats that it has served a shard since a time, or else has started it.
pub(super) fn evidence_of(input: &Input<'_>, meters: &Meters, shard: &Shard, since_ms: Option<u64>) -> Evidence {
    let is_alive = |id: &&PeerId| input.mesh.peer(id).is_some_and(|peer| peer.health == Health::Alive);
    let Some(owner) = shard.owner.as_ref().filter(is_alive) else {
        return Evidence::Heartbeat;
    };
    let Some(heartbeat) = input.reports.get(owner) else {
        return Evidence::Missing;
    };
    let is_after = |at_ms: u64| input.wall_ms_of(heartbeat.last_ms) >= at_ms + REPORTED_AFTER_MS;
    let changed = shard.meta.changed.revision;
    match since_ms {
        _ if lacks(heartbeat, changed) => Evidence::Missing,
        Some(at_ms) if input.wall_ms_of(meters.answered_ms(owner)) > at_ms => Evidence::Success,
        Some(at_ms) if is_after(at_ms) => Evidence::Heartbeat,
        None if heartbeat.report.seen_revision >= changed && is_after(shard.meta.changed_wall_ms) => {
            Evidence::Heartbeat
        }
        _ => Evidence::Missing,
    }
}

/// One peer's report that it cannot reach another.
struct Complaint<'a> {
    reporter: &'a PeerId,
    entry: Observation,
}

/// Reads the heartbeats of one pass.
pub(super) struct Reader<'a> {
    input: &'a Input<'a>,
    resumption: &'a Resumption,
    entries: Entries,
    complaints: BTreeMap<&'a PeerId, Vec<Complaint<'a>>>,
    /// The number of live peers that each reporter cannot reach.
    targets: BTreeMap<&'a PeerId, usize>,
    /// The live peers whose suspicion is overdue, with the mesh times of their last heartbeats.
    overdue: Vec<(&'a PeerId, u64)>,
    /// The last mesh time at which heartbeats arrived steadily.
    listened_ms: u64,
    /// The shards whose start has failed on their owners, with the errors.
    pub failed_starts: BTreeMap<&'a ShardId, String>,
}

impl<'a> Reader<'a> {
    pub fn new(input: &'a Input<'a>, resumption: &'a Resumption) -> Self {
        Self {
            input,
            resumption,
            entries: Entries::new(),
            complaints: BTreeMap::new(),
            targets: BTreeMap::new(),
            overdue: Vec::new(),
            listened_ms: 0,
            failed_starts: BTreeMap::new(),
        }
    }

    pub fn read(&mut self, peer: &'a Peer, heartbeat: &'a HeartbeatState, unwatched: Option<&Unwatched>) {
        let (mesh, report) = (self.input.mesh, &heartbeat.report);
        let is_recent = heartbeat.last_ms + RECENT_MS > self.input.now.mesh_time_ms;
        let is_present = peer.health == Health::Alive || (peer.health == Health::Suspect && is_recent);
        let heard_ms = self.input.wall_ms_of(heartbeat.last_ms);
        if heartbeat.steady >= STEADY_MIN {
            self.listened_ms = self.listened_ms.max(heartbeat.last_ms);
        }
        if peer.health == Health::Alive && self.is_overdue(heartbeat.last_ms, self.input.now.mesh_time_ms) {
            self.overdue.push((&peer.id, heartbeat.last_ms));
        }
        if !is_present || self.resumption.is_outdated(Some(heartbeat)) || is_planted("ignored-obstacles") {
            return;
        }
        for failure in report
            .failures
            .iter()
            .filter(|failure| failure.call == ShardCall::Start)
        {
            if mesh
                .shard(&failure.id)
                .is_some_and(|shard| shard.owner.as_ref() == Some(&peer.id))
            {
                self.failed_starts.insert(&failure.id, quote(&peer.id, &failure.error));
            }
        }
        // A peer that leaves after a failure reports that as a stall.
        let is_leaving = report.condition == Condition::Leaving;
        let is_fatal = |one: &Obstacle| is_leaving && one.kind == ObstacleKind::Stalled && one.lasted_ms.is_none();
        if is_leaving && !report.obstacles.iter().any(is_fatal) {
            let entry = Observation {
                note: "its process is still stopping".to_owned(),
                ..Observation::new(Cause::OwnerLeft, heard_ms)
            };
            self.add_to_owned(&peer.id, &entry, |_| true);
        }
        for obstacle in &report.obstacles {
            let since_ms = heard_ms.saturating_sub(obstacle.age_ms);
            let until_ms = obstacle
                .lasted_ms
                .map(|lasted_ms| since_ms.saturating_add(lasted_ms).min(heard_ms));
            let entry = Observation {
                owner: Some(peer.id.clone()),
                until_ms,
                is_certain: is_fatal(obstacle)
                    || !matches!(obstacle.kind, ObstacleKind::Stalled | ObstacleKind::KeyFailing),
                note: obstacle.detail.clone(),
                ..Observation::new(
                    self.cause_of(&peer.id, &obstacle.kind, since_ms, until_ms, report.lease_epoch > 0),
                    since_ms,
                )
            };
            match (&obstacle.kind, &obstacle.namespace) {
                (ObstacleKind::Unreachable(target), _) => self.read_complaint(peer, target, entry),
                (_, Some(id)) => {
                    if let Some(namespace) = mesh.namespace(id).filter(|one| one.allows_service_of(peer)) {
                        self.add(namespace, obstacle, entry);
                    }
                }
                (_, None) => {
                    let mut ids = BTreeSet::from_iter(mesh.owned_namespaces(&peer.id).map(|one| &one.id));
                    // It may have lost its shards since.
                    ids.extend(
                        unwatched
                            .and_then(|one| one.namespaces.get(&peer.id))
                            .into_iter()
                            .flatten(),
                    );
                    for namespace in ids.into_iter().filter_map(|id| mesh.namespace(id)) {
                        self.add(namespace, obstacle, entry.clone());
                    }
                }
            }
        }
    }

    fn is_overdue(&self, heard_ms: u64, at_ms: u64) -> bool {
        at_ms >= heard_ms + self.input.mesh.settings().presence_suspect_after_ms + LATE_SUSPICION_MS
    }

    /// A leader that stalls or is strained postpones its suspicions, but still knows whom it has not heard.
    fn doubt_overdue(&mut self) {
        for (peer, heard_ms) in std::mem::take(&mut self.overdue) {
            if self.is_overdue(heard_ms, self.listened_ms) {
                let doubt = Observation {
                    is_certain: false,
                    ..Observation::new(Cause::OwnerSilent, self.input.wall_ms_of(heard_ms))
                };
                self.add_to_owned(peer, &doubt, |_| true);
            }
        }
    }

    /// Adds a doubt for the shards that a peer's view has lacked for a while. It cannot report on those.
    pub fn read_lag(&mut self, peer: &Peer, heartbeat: &HeartbeatState) {
        let (mesh, heard_ms) = (self.input.mesh, self.input.wall_ms_of(heartbeat.last_ms));
        let unseen_ms = |shard: &Shard| {
            let changed_ms = shard.meta.changed_wall_ms;
            let is_unseen = lacks(heartbeat, shard.meta.changed.revision) && heard_ms >= changed_ms + REPORTED_AFTER_MS;
            (is_unseen && shard.moving.is_none()).then_some(changed_ms)
        };
        for namespace in mesh.owned_namespaces(&peer.id) {
            self.doubt_starts(&peer.id, namespace, unseen_ms);
        }
    }

    /// Adds one doubt for all shards of an owner for which `since_ms` returns a time. It begins at the earliest.
    fn doubt_starts(
        &mut self,
        owner: &PeerId,
        namespace: &Namespace,
        since_ms: impl Fn(&Shard) -> Option<u64>,
    ) -> Option<&mut Observation> {
        let mesh = self.input.mesh;
        let mut doubt = Observation {
            owner: Some(owner.clone()),
            is_certain: false,
            ..Observation::new(Cause::Starting, u64::MAX)
        };
        for shard in mesh.owned_in(owner, &namespace.id) {
            if let Some(since_ms) = since_ms(shard)
                && let Some(range) = mesh.range_of(shard)
            {
                doubt.since_ms = doubt.since_ms.min(since_ms);
                doubt.keys.push((range.first, range.last));
            }
        }
        join_ranges(&mut doubt.keys);
        (!doubt.keys.is_empty()).then(|| self.entries.entry(namespace.id.clone()).or_default().push_mut(doubt))
    }

    /// Adds the observations of peers that have not been heard since the resumption. Returns false if none is left.
    pub fn read_unheard(&mut self) -> bool {
        let (Input { mesh, reports, .. }, Some(entry)) = (self.input, &self.resumption.unheard) else {
            return false;
        };
        let at_ms = self.resumption.at_ms;
        // A peer repeats an unanswered heartbeat as it is, so the first one may predate the loss of its lease.
        let is_unheard = |id: &PeerId| {
            reports
                .get(id)
                .is_none_or(|state| state.last_ms < at_ms || state.steady < 2)
        };
        let mut has_any = false;
        for peer in mesh
            .peers_after(None)
            .filter(|peer| peer.health == Health::Alive && is_unheard(&peer.id))
        {
            has_any = true;
            self.add_to_owned(&peer.id, entry, needs_lease);
        }
        has_any
    }

    /// Adds a doubt for each suspect peer whose lease may be from before the setting was lowered.
    pub fn read_longer_leases(&mut self) {
        let Input {
            mesh,
            longest_lease_ms,
            now,
            ..
        } = *self.input;
        if longest_lease_ms <= mesh.settings().presence_lease_ms {
            return;
        }
        for peer in mesh.peers_after(None).filter(|peer| peer.health == Health::Suspect) {
            let lease_ms = longest_lease_ms.min(peer.recovery().lease_ms.unwrap_or(u64::MAX));
            if now.mesh_time_ms < peer.health_since_ms + lease_ms {
                let doubt = Observation {
                    is_certain: false,
                    ..Observation::new(Cause::OwnerSilent, peer.meta.changed_wall_ms)
                };
                self.add_to_owned(&peer.id, &doubt, needs_lease);
            }
        }
    }

    /// Adds an observation of a peer to the `wanted` namespaces in which it owns shards.
    fn add_to_owned(&mut self, peer: &PeerId, entry: &Observation, wanted: fn(&Namespace) -> bool) {
        for namespace in self.input.mesh.owned_namespaces(peer).filter(|one| wanted(one)) {
            self.entries.entry(namespace.id.clone()).or_default().push(Observation {
                owner: Some(peer.clone()),
                ..entry.clone()
            });
        }
    }

    fn cause_of(
        &self,
        peer: &PeerId,
        kind: &ObstacleKind,
        since_ms: u64,
        until_ms: Option<u64>,
        is_leased: bool,
    ) -> Cause {
        match kind {
            ObstacleKind::NoLease => self.resumption.cause_of_lost_lease(peer, since_ms, until_ms),
            ObstacleKind::Starting if self.input.is_paused && is_leased => Cause::LeasesPaused,
            ObstacleKind::Starting => Cause::Starting,
            ObstacleKind::Failing | ObstacleKind::KeyFailing => Cause::RequestsFail,
            ObstacleKind::Unreachable(_) => Cause::OwnerUnreachable,
            ObstacleKind::Draining => Cause::Draining,
            ObstacleKind::Holding => Cause::Moving,
            ObstacleKind::Stalled => Cause::ServiceStalled,
        }
    }

    fn add(&mut self, namespace: &Namespace, obstacle: &Obstacle, entry: Observation) {
        let mesh = self.input.mesh;
        if entry.cause == Cause::ControlPlaneDown {
            self.doubt_unseen_changes(namespace, obstacle.seen_revision, &entry);
        }
        if obstacle.kind == ObstacleKind::NoLease && namespace.ownership == Ownership::Affinity {
            return self.add_unstarted(namespace, &entry);
        }
        self.doubt_replaced(namespace, obstacle, &entry);
        let heartbeat = entry.owner.as_ref().and_then(|owner| self.input.reports.get(owner));
        let whole = ((entry.since_ms, entry.is_certain), Vec::new());
        let mut parts = BTreeMap::from_iter(obstacle.shards.is_empty().then_some(whole));
        for shard in obstacle
            .shards
            .iter()
            .filter_map(|index| mesh.numbered(&namespace.id, *index))
        {
            // A split or a merge may have given the number to other keys since.
            let is_younger = shard.meta.created_wall_ms > entry.since_ms + TOLERANCE_MS;
            let since_ms = if is_younger {
                shard.meta.created_wall_ms
            } else {
                entry.since_ms
            };
            let needs_move = entry.cause == Cause::Draining || (is_younger && entry.cause == Cause::Moving);
            let is_stopping = shard
                .moving
                .as_ref()
                .is_some_and(|moving| moving.step == MoveStep::Stopping);
            if entry
                .until_ms
                .map_or(shard.owner == entry.owner, |until_ms| until_ms > since_ms)
                && (is_stopping || !needs_move)
                && let Some(range) = mesh.range_of(shard)
            {
                // A peer that has not seen the resize still speaks of the earlier keys.
                let is_unseen = heartbeat.is_some_and(|one| lacks(one, shard.meta.created.revision));
                let keys = parts.entry((since_ms, entry.is_certain && !is_unseen)).or_default();
                keys.push((range.first, range.last));
            }
        }
        for ((since_ms, is_certain), mut keys) in parts {
            join_ranges(&mut keys);
            let part = Observation {
                since_ms,
                is_certain,
                keys,
                ..entry.clone()
            };
            self.entries.entry(namespace.id.clone()).or_default().push(part);
        }
    }

    /// A start that waited while no leader watched may name a shard that has been split or merged. Its keys are unknown.
    fn doubt_replaced(&mut self, namespace: &Namespace, obstacle: &Obstacle, entry: &Observation) {
        let is_replaced = |index: &u32| {
            let shard = self.input.mesh.numbered(&namespace.id, *index);
            shard.is_none_or(|shard| shard.meta.created_wall_ms > entry.since_ms + TOLERANCE_MS)
        };
        let was_unwatched =
            entry.until_ms > Some(self.resumption.since_ms) && entry.since_ms + TOLERANCE_MS < self.resumption.until_ms;
        if obstacle.kind == ObstacleKind::Starting && was_unwatched && obstacle.shards.iter().any(is_replaced) {
            self.entries.entry(namespace.id.clone()).or_default().push(Observation {
                cause: Cause::Undelivered,
                since_ms: entry.since_ms.max(self.resumption.since_ms),
                is_certain: false,
                ..entry.clone()
            });
        }
    }

    /// Doubts the shards that a peer had got, but not yet seen, when the control plane went down.
    fn doubt_unseen_changes(&mut self, namespace: &Namespace, seen: Revision, lost: &Observation) {
        let since_ms = |Shard { meta, moving, .. }: &Shard| {
            let is_unseen = (1..meta.changed.revision.0).contains(&seen.0) && meta.changed_wall_ms < lost.since_ms;
            (is_unseen && moving.is_none()).then_some(meta.changed_wall_ms)
        };
        if let Some(owner) = &lost.owner
            && let Some(doubt) = self.doubt_starts(owner, namespace, since_ms)
        {
            doubt.cause = Cause::Undelivered;
            doubt.until_ms = lost
                .until_ms
                .filter(|_| !needs_lease(namespace))
                .or(Some(lost.since_ms));
        }
    }

    /// Without a lease, a peer keeps its affinity shards, but cannot start one that it has got since.
    fn add_unstarted(&mut self, namespace: &Namespace, entry: &Observation) {
        let (mesh, Some(owner), None) = (self.input.mesh, &entry.owner, entry.until_ms) else {
            return;
        };
        // A rollback may have returned any shard to it.
        let is_rolled_back = mesh.observations(&namespace.id).is_some_and(|stored| {
            let mut pauses = stored.entries.iter().filter(|one| one.cause == Cause::LeasesPaused);
            pauses.any(|one| one.until_ms.is_none_or(|until_ms| until_ms >= entry.since_ms))
        });
        let from_ms = if is_rolled_back { 0 } else { entry.since_ms };
        let since_ms = |shard: &Shard| (shard.meta.changed_wall_ms >= from_ms).then_some(entry.since_ms);
        if let Some(doubt) = self.doubt_starts(owner, namespace, since_ms) {
            doubt.note.clone_from(&entry.note);
        }
    }

    fn read_complaint(&mut self, reporter: &'a Peer, target: &PeerId, mut entry: Observation) {
        let is_sibling = |target: &&Peer| target.service() == reporter.service();
        let Some(target) = self.input.mesh.peer(target).filter(is_sibling) else {
            return;
        };
        // Registered peers share no service.
        let Some(joined) = target.joined.as_ref().filter(|joined| !joined.has_left()) else {
            return;
        };
        entry.owner = Some(target.id.clone());
        entry.note = quote(&reporter.id, &entry.note);
        entry.since_ms = entry.since_ms.max(joined.at.wall_ms);
        let reporter = &reporter.id;
        if entry.until_ms.is_none_or(|until_ms| until_ms > entry.since_ms) {
            *self.targets.entry(reporter).or_default() += usize::from(target.health == Health::Alive);
            self.complaints
                .entry(&target.id)
                .or_default()
                .push(Complaint { reporter, entry });
        }
    }

    /// Returns one observation of a peer that others cannot reach. A lone reporter that cannot reach several peers may
    /// have a broken network itself. It casts doubt only on those that answer no request.
    fn weigh(&self, target: &PeerId, mut complaints: Vec<Complaint<'_>>, meters: &Meters) -> Option<Observation> {
        if complaints.iter().any(|one| one.entry.until_ms.is_none()) {
            complaints.retain(|one| one.entry.until_ms.is_none());
        }
        let first = complaints.iter().min_by_key(|one| one.entry.since_ms)?;
        let is_certain = complaints.iter().any(|other| other.reporter != first.reporter)
            || self.targets.get(first.reporter).is_none_or(|targets| *targets <= 1);
        let answers = meters.answered_ms(target) + RECENT_MS > self.input.now.mesh_time_ms;
        (is_certain || !answers).then(|| Observation {
            is_certain,
            until_ms: complaints.iter().filter_map(|one| one.entry.until_ms).max(),
            ..first.entry.clone()
        })
    }

    /// Returns all observations.
    pub fn finish(&mut self, meters: &Meters) -> Entries {
        let Input { mesh, reports, .. } = self.input;
        self.doubt_overdue();
        for (target, complaints) in std::mem::take(&mut self.complaints) {
            let Some(entry) = self.weigh(target, complaints, meters) else {
                continue;
            };
            let heard_ms = reports
                .get(target)
                .map_or(0, |state| self.input.wall_ms_of(state.last_ms));
            let is_silent = mesh.peer(target).is_some_and(|peer| peer.health != Health::Alive);
            for namespace in mesh.owned_namespaces(target) {
                // The records tell of a peer that has exited, unless it might serve without a lease.
                if heard_ms > entry.since_ms + SURVIVED_MS || (is_silent && namespace.ownership == Ownership::Affinity)
                {
                    self.entries
                        .entry(namespace.id.clone())
                        .or_default()
                        .push(entry.clone());
                }
            }
        }
        std::mem::take(&mut self.entries)
    }
}
