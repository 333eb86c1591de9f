//! Doubts about a time without a leader. Only an owner knows if it served then, and it may not live to report that.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    merge::{TOLERANCE_MS, join_ranges},
    outage::{GAP_MS, LONG_MS},
    pass::Input,
    tracks::is_relapse,
};
use crate::{
    MeshState, NamespaceId, PeerId, Revision,
    presence::{Condition, ObstacleKind, Reports, Terms},
    record::{Cause, Health, Observation, Peer},
};

/// A namespace's doubts wait until only this many are left, so that they displace no other observation.
const OWNERS_MAX: usize = 16;
/// The time for which a heartbeat may wait at the former leader.
const RETRY_MS: u64 = 1_000;

/// The last change of a shard.
#[derive(Debug)]
struct Change {
    revision: Revision,
    at_ms: u64,
    keys: (u64, u64),
}

/// One time in which no leader lasted long enough to notice a silent peer.
#[derive(Debug)]
pub(super) struct Unwatched {
    pub since_ms: u64,
    /// The start of the doubts about owners. See [`Input::unrecorded_ms`].
    doubted_ms: u64,
    /// The time at which the last leader was lost. A process that has joined since is a successor.
    pub lost_ms: u64,
    pub until_ms: u64,
    /// False for an ordinary election, which is worth a write only if an owner is gone.
    is_long: bool,
    /// The namespaces for which no survivor can speak, with the start of this time. Some of their starts were
    /// unconfirmed, or leases were paused, so that owners may have had the view of a lost history.
    unconfirmed: Vec<(NamespaceId, u64)>,
    /// The possible owners of that time.
    owners: BTreeMap<NamespaceId, BTreeSet<PeerId>>,
    /// The namespaces of each of those.
    pub namespaces: BTreeMap<PeerId, Vec<NamespaceId>>,
    /// The revision of this leader's last pass before. A later change is from this time, however long ago it was proposed.
    watched: Option<Revision>,
    /// The revision up to which changes have been read, while a later one may still be from this time.
    read_until: Option<Revision>,
    /// The changes that may not have reached their owners. The records soon forget them, if the shards change again.
    changes: BTreeMap<(PeerId, NamespaceId), Vec<Change>>,
    /// The owners whose process of that time has reported since, with the times from which they speak.
    survivors: BTreeMap<PeerId, u64>,
}

impl Unwatched {
    /// Describes the time that ends now.
    pub fn new(input: &Input<'_>, is_long: bool, watched: Option<Revision>) -> Self {
        let Input {
            mesh,
            now,
            unsettled_ms,
            ..
        } = *input;
        let lost_ms = match input.was_absent {
            true => unsettled_ms,
            false => now.wall_ms.saturating_sub(input.leaderless_ms),
        };
        let since_ms = lost_ms
            .min(unsettled_ms)
            .saturating_sub(mesh.settings().presence_suspect_after_ms);
        let (mut owners, mut dead) = (BTreeMap::<_, BTreeSet<_>>::new(), BTreeMap::<_, Vec<_>>::new());
        for peer in mesh.peers_after(None) {
            let from_ms = match peer.health {
                // No leader has seen its lease end.
                Health::Suspect if is_long => 0,
                // Each election has postponed its suspicion, and no pass may have followed that.
                Health::Suspect => lost_ms.min(unsettled_ms),
                // A short-lived leader may have found it dead, and not have recorded its doubts.
                Health::Dead if is_long && !peer.is_stopped() => lost_ms.min(input.unrecorded_ms),
                _ => lost_ms,
            };
            let has_changed = peer.joined.is_some() && peer.meta.changed_wall_ms > from_ms;
            if let Some(service) = peer.service().filter(|_| has_changed && peer.health == Health::Dead) {
                dead.entry(service.as_str()).or_default().push(peer.id.clone());
            } else if has_changed || peer.health == Health::Alive {
                for namespace in mesh.owned_namespaces(&peer.id) {
                    owners.entry(namespace.id.clone()).or_default().insert(peer.id.clone());
                }
            }
        }
        // The shards of a crashed peer may have moved already.
        for namespace in mesh.namespaces_after(None) {
            if let Some(peers) = dead.get(namespace.service_name()) {
                owners
                    .entry(namespace.id.clone())
                    .or_default()
                    .extend(peers.iter().cloned());
            }
        }
        let mut namespaces = BTreeMap::<_, Vec<_>>::new();
        for (namespace, ids) in &owners {
            for id in ids {
                namespaces.entry(id.clone()).or_default().push(namespace.clone());
            }
        }
        let was_paused = input.was_paused_since(since_ms);
        let unconfirmed = owners.keys().filter(|id| {
            let mut stored = mesh.observations(id).into_iter().flat_map(|one| &one.entries);
            is_long && (was_paused || stored.any(|one| is_relapse(one) && !one.is_certain && one.until_ms.is_none()))
        });
        Self {
            since_ms,
            doubted_ms: since_ms.min(input.unrecorded_ms),
            lost_ms,
            until_ms: now.wall_ms,
            is_long,
            unconfirmed: unconfirmed.map(|id| (id.clone(), lost_ms.min(unsettled_ms))).collect(),
            owners,
            namespaces,
            watched,
            read_until: Some(Revision(0)),
            changes: BTreeMap::new(),
            survivors: BTreeMap::new(),
        }
    }

    /// Reads the changes of this time. A leader that has stalled may commit some after its first pass.
    fn read_changes(&mut self, mesh: &MeshState) {
        let head = mesh.position().revision;
        let Some(read) = self.read_until.filter(|read| *read < head) else {
            return;
        };
        self.read_until = (mesh.stamp().wall_ms < self.until_ms).then_some(head);
        for shard in mesh.namespaces_after(None).flat_map(|one| mesh.shards_of(&one.id)) {
            let (revision, at_ms) = (shard.meta.changed.revision, shard.meta.changed_wall_ms);
            if revision > read
                && (at_ms >= self.since_ms || self.watched.is_some_and(|watched| revision > watched))
                && at_ms <= self.until_ms
                && (shard.moving.is_none() || self.is_long)
                && let Some((owner, range)) = shard.owner.clone().zip(mesh.range_of(shard))
            {
                let changes = self.changes.entry((owner, shard.id.namespace.clone())).or_default();
                changes.push(Change {
                    revision,
                    // A move has overwritten the time at which its source got the shard.
                    at_ms: shard.moving.as_ref().map_or(at_ms, |_| at_ms.min(self.since_ms)),
                    keys: (range.first, range.last),
                });
            }
        }
    }

    /// Forgets the changes that an owner had seen by the end of its lease, unless that leaves room for a long outage.
    fn forget_seen(&mut self, input: &Input<'_>) {
        for ((owner, _), changes) in &mut self.changes {
            let Some(state) = input.reports.get(owner) else {
                continue;
            };
            let obstacles = state.report.obstacles.iter();
            for lost in obstacles.filter(|one| one.kind == ObstacleKind::NoLease) {
                let ended_ms = input.wall_ms_of(state.last_ms).saturating_sub(lost.age_ms);
                if ended_ms <= self.lost_ms + LONG_MS + TOLERANCE_MS {
                    changes.retain(|change| change.revision > lost.seen_revision || change.at_ms > ended_ms);
                }
            }
        }
    }

    /// Returns a doubt for the shards that a peer got during this time, and had not seen when it was heard again.
    ///
    /// After a long time, having seen them proves nothing: a watch can deliver them late, without a leader.
    fn undelivered(&self, reports: &Reports) -> Vec<(NamespaceId, Observation)> {
        let doubt_since = |since_ms| Observation {
            until_ms: Some(self.until_ms),
            is_certain: false,
            ..Observation::new(Cause::Undelivered, since_ms)
        };
        let doubts = self.changes.iter().filter_map(|((owner, namespace), changes)| {
            // A peer that reports no view sends 0.
            let seen = Some(reports.get(owner)?.first_seen).filter(|seen| seen.0 > 0)?;
            let unseen = changes.iter().filter(|change| self.is_long || seen < change.revision);
            let mut doubt = Observation {
                owner: Some(owner.clone()),
                keys: unseen.clone().map(|change| change.keys).collect(),
                ..doubt_since(unseen.map(|change| change.at_ms).min()?)
            };
            join_ranges(&mut doubt.keys);
            Some((namespace.clone(), doubt))
        });
        let of_all = self
            .unconfirmed
            .iter()
            .map(|(id, since_ms)| (id.clone(), doubt_since(*since_ms)));
        doubts.chain(of_all).collect()
    }

    /// Returns true if an outage that was first seen at a time may have begun during this one.
    pub fn may_hide_start(&self, namespace: &NamespaceId, seen_ms: u64) -> bool {
        self.is_long && seen_ms <= self.until_ms + TOLERANCE_MS && self.owners.contains_key(namespace)
    }

    /// Returns true if an owner has just been found dead, and may not have served since this time.
    pub fn has_lost_owner(&self, mesh: &MeshState, namespace: &NamespaceId, now_ms: u64) -> bool {
        let owners = self.owners.get(namespace).into_iter().flatten();
        let mut unheard = owners.filter_map(|id| mesh.peer(id).filter(|_| !self.survivors.contains_key(id)));
        unheard.any(|peer| {
            peer.health == Health::Dead && !peer.is_stopped() && now_ms < peer.meta.changed_wall_ms + GAP_MS
        })
    }

    /// Returns true if a live owner has missed its first heartbeat since the mesh time `resumed_ms`.
    ///
    /// Each election postpones its suspicion, so it may have been silent for all of this time.
    /// If that would be a long outage, the heartbeat is due at once. A recent join rules that out.
    pub fn misses_owner(&self, Input { mesh, reports, now, .. }: &Input<'_>, resumed_ms: u64) -> bool {
        let usual_ms = self.until_ms + Terms::of(mesh.settings()).heartbeat_interval_ms() + RETRY_MS;
        let due_ms = |peer: &Peer| match &peer.joined {
            Some(joined) if joined.at.wall_ms + LONG_MS > self.until_ms => usual_ms,
            _ => usual_ms.min(self.since_ms + LONG_MS),
        };
        let is_unheard = |id: &&PeerId| reports.get(*id).is_none_or(|state| state.last_ms < resumed_ms);
        let unheard = self.owners.values().flatten().filter(is_unheard);
        unheard
            .filter_map(|id| mesh.peer(id))
            .any(|peer| peer.health == Health::Alive && now.wall_ms > due_ms(peer))
    }

    /// Returns a doubt for each owner without two heartbeats since the mesh time `resumed_ms`. An empty one withdraws it.
    pub fn doubts(&mut self, input: &Input<'_>, resumed_ms: u64) -> Vec<(NamespaceId, Observation)> {
        let Input { mesh, reports, .. } = *input;
        self.read_changes(mesh);
        self.forget_seen(input);
        let is_original = |peer: &&Peer| peer.joined.as_ref().is_none_or(|one| one.at.wall_ms <= self.lost_ms);
        let health = |id: &PeerId| {
            mesh.peer(id)
                .filter(is_original)
                .map_or(Health::Dead, |peer| peer.health)
        };
        // A leaving peer does not report since when it has served nothing.
        let has_survived = |id: &&PeerId| {
            health(id) != Health::Dead
                && reports.get(*id).is_some_and(|state| {
                    state.last_ms >= resumed_ms && state.steady >= 2 && state.report.condition != Condition::Leaving
                })
        };
        // A process that joined under a short-lived leader cannot speak for the time before.
        let witnessed_ms = |id: &PeerId| {
            let joined = mesh
                .peer(id)
                .and_then(|peer| peer.joined.as_ref())
                .filter(|_| self.is_long);
            let joined_ms = joined.map(|one| one.at.wall_ms);
            joined_ms
                .filter(|at_ms| *at_ms > self.since_ms)
                .unwrap_or(self.doubted_ms)
        };
        let is_gone = |id: &PeerId| health(id) != Health::Alive && !mesh.peer(id).is_some_and(Peer::is_stopped);
        let cause = if self.is_long {
            Cause::Unwatched
        } else {
            Cause::OwnerSilent
        };
        let mut doubts = self.undelivered(reports);
        for (namespace, owners) in &mut self.owners {
            self.survivors.extend(
                owners
                    .iter()
                    .filter(has_survived)
                    .map(|id| (id.clone(), witnessed_ms(id))),
            );
            if owners.len() > OWNERS_MAX {
                owners.retain(|id| !self.survivors.contains_key(id));
            }
            for id in owners.iter().filter(|_| owners.len() <= OWNERS_MAX) {
                let until_ms = match self.survivors.get(id) {
                    Some(witnessed_ms) => *witnessed_ms,
                    None if self.is_long || is_gone(id) => self.until_ms,
                    None => continue,
                };
                let doubt = Observation {
                    owner: Some(id.clone()),
                    until_ms: Some(until_ms),
                    is_certain: false,
                    ..Observation::new(cause, self.doubted_ms)
                };
                doubts.push((namespace.clone(), doubt));
            }
        }
        doubts
    }
}
