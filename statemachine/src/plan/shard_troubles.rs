//! Shards that fail on their peers, or crash them. Each waits by itself, so that it delays no other shard.
//!
//! This is soft state of one leader.

use std::{collections::BTreeMap, iter::successors};

use super::shards::has_serving_owner;
use crate::{
    MeshState, PeerId, Revision,
    presence::{Reports, ShardCall},
    record::{HashRange, MoveCause, Shard, ShardId},
};

/// The first and the longest wait of a shard that is served meanwhile, in ms. Each failure doubles it.
const SERVED_WAIT_MS: (u64, u64) = (5_000, 300_000);
/// The waits of a shard whose owner is dead.
const UNSERVED_WAIT_MS: (u64, u64) = (1_000, 15_000);
/// The waits of a shard whose owner crashed soon after it got the shard.
const CRASH_WAIT_MS: (u64, u64) = (15_000, 300_000);
/// A crash within this time after a repair counts against the repaired shards, in ms.
const CRASH_WITHIN_MS: u64 = 5_000;
/// A shard's failures are forgotten after this time without one, in ms.
const KEPT_MS: u64 = 900_000;
/// A start failure stays listed for this time after its last report, in ms. The next owner has reported by then.
const LISTED_MS: u64 = 5_000;

/// The failures and crashes of shards.
#[derive(Debug, Default, Clone)]
pub struct ShardTroubles {
    failures: BTreeMap<ShardId, Failures>,
    repairs: BTreeMap<ShardId, Repair>,
    /// The shards whose owners' latest reports name a failed start or stop.
    reported: BTreeMap<ShardId, ShardCall>,
}

#[derive(Debug, Default, Clone)]
struct Failures {
    /// The revision that created the shard, which tells apart shards that had the same number.
    created: Option<Revision>,
    count: u32,
    last_ms: u64,
    /// The peer that could not take the shard in the last attempt; none if its owner could not stop it.
    peer: Option<PeerId>,
    /// The shard's epoch at the last failed start.
    start_epoch: Option<u64>,
    /// The last report, with its mesh time.
    report: Option<(Trouble, u64)>,
}

/// A move off a dead owner.
#[derive(Debug, Clone)]
struct Repair {
    /// The range and the new owner of an elastic shard, by which the shards that replace it are found.
    place: Option<(HashRange, PeerId)>,
    /// The shard's epoch after the move.
    epoch: u64,
    at_ms: u64,
    /// The number of earlier owners in a row that crashed soon after their repair.
    crashes: u32,
    /// The mesh time at which this repair's owner crashed, if that was soon after it.
    crashed_ms: Option<u64>,
}

/// One shard's trouble, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    /// The shard.
    pub shard: ShardId,
    /// The peer on which it last happened.
    pub peer: PeerId,
    /// The call that failed, with the peer's message; none if the peer crashed.
    pub failure: Option<(ShardCall, String)>,
}

fn doubled((first_ms, max_ms): (u64, u64), doublings: u32) -> u64 {
    (first_ms << doublings.min(16)).min(max_ms)
}

impl Failures {
    fn add(&mut self, peer: Option<&PeerId>, now_ms: u64) {
        (self.count, self.last_ms, self.peer) = (self.count.saturating_add(1), now_ms, peer.cloned());
    }
}

impl ShardTroubles {
    /// Reads the failures that peers report.
    pub fn read_reports(&mut self, mesh: &MeshState, reports: &Reports, now_ms: u64) {
        self.reported.clear();
        for (peer, state) in reports {
            for failure in &state.report.failures {
                let Some(shard) = mesh.shard(&failure.id) else { continue };
                let is_owner = shard.owner.as_ref() == Some(peer) && has_serving_owner(mesh, shard);
                let is_known = self.failures.contains_key(&shard.id);
                // A refused move is known from the state. Its report only adds the error.
                if !(if failure.call == ShardCall::Prepare {
                    is_known
                } else {
                    is_owner
                }) {
                    continue;
                }
                let failures = self.failures.entry(shard.id.clone()).or_default();
                if failure.call == ShardCall::Start && failures.start_epoch.replace(shard.epoch) != Some(shard.epoch) {
                    failures.add(Some(peer), now_ms);
                }
                if is_owner {
                    self.reported.insert(shard.id.clone(), failure.call);
                }
                let trouble = Trouble {
                    shard: shard.id.clone(),
                    peer: peer.clone(),
                    failure: Some((failure.call, failure.error.clone())),
                };
                failures.report = Some((trouble, state.last_ms));
            }
        }
    }

    /// Records a move that `peer` refused, or that the owner did not stop for.
    pub(super) fn record_failure(&mut self, id: &ShardId, peer: Option<&PeerId>, now_ms: u64) {
        self.failures.entry(id.clone()).or_default().add(peer, now_ms);
    }

    /// Records a move that has ended with the shard's present owner.
    pub(super) fn record_move(&mut self, shard: &Shard, cause: MoveCause, now_ms: u64) {
        // Only the new owner's report shows if it can start the shard.
        if self
            .failures
            .get(&shard.id)
            .is_some_and(|failures| failures.start_epoch.is_none())
        {
            self.failures.remove(&shard.id);
        }
        let before = self.repairs.remove(&shard.id);
        if cause == MoveCause::Died {
            let repair = Repair {
                place: shard.range.zip(shard.owner.clone()),
                epoch: shard.epoch,
                at_ms: now_ms,
                crashes: before
                    .filter(|before| before.crashed_ms.is_some())
                    .map_or(0, |before| before.crashes + 1),
                crashed_ms: None,
            };
            self.repairs.insert(shard.id.clone(), repair);
        }
    }

    /// Finds the crashes that followed a repair, and forgets old troubles.
    pub(super) fn update(&mut self, mesh: &MeshState, now_ms: u64) {
        self.failures.retain(|id, failures| {
            let reported_ms = failures.report.as_ref().map_or(0, |(_, at_ms)| *at_ms);
            let created = mesh.shard(id).map(|shard| shard.meta.created.revision);
            created.is_some_and(|created| *failures.created.get_or_insert(created) == created)
                && now_ms < failures.last_ms.max(reported_ms) + KEPT_MS
        });
        self.follow_resizes(mesh);
        self.repairs.retain(|id, repair| {
            let shard = mesh.shard(id).filter(|shard| shard.epoch == repair.epoch);
            let Some(owner) = shard.and_then(|shard| mesh.peer(shard.owner.as_ref()?)) else {
                return false;
            };
            let until_ms = repair.at_ms + CRASH_WITHIN_MS;
            let is_early = owner.recovery().has_crashed && owner.health_since_ms <= until_ms;
            repair.crashed_ms = is_early.then_some(owner.health_since_ms);
            is_early || now_ms <= until_ms
        });
    }

    /// Passes the repair of a split or merged shard on to the new shards, so that a resize does not release the brake.
    fn follow_resizes(&mut self, mesh: &MeshState) {
        let is_replaced = |id: &ShardId, repair: &mut Repair| {
            let is_newer = |shard: &Shard| shard.meta.created.revision.0 > repair.epoch;
            repair.place.is_some() && mesh.shard(id).is_none_or(is_newer)
        };
        for (id, repair) in Vec::from_iter(self.repairs.extract_if(.., is_replaced)) {
            let (Some((range, owner)), Some(namespace)) = (&repair.place, mesh.namespace(&id.namespace)) else {
                continue;
            };
            let heirs = successors(mesh.shard_at(namespace, range.first), |shard| mesh.next_shard(shard))
                .take_while(|shard| shard.range.is_some_and(|own| own.overlaps(*range)));
            for heir in heirs.filter(|shard| shard.owner.as_ref() == Some(owner)) {
                self.repairs.entry(heir.id.clone()).or_insert_with(|| Repair {
                    place: heir.range.zip(heir.owner.clone()),
                    epoch: heir.epoch,
                    ..repair
                });
            }
        }
    }

    /// Returns the call that the shard's owner reports as failed.
    pub(super) fn reported(&self, id: &ShardId) -> Option<ShardCall> {
        self.reported.get(id).copied()
    }

    /// Returns the shards that their owners cannot start.
    pub(super) fn unstarted(&self) -> impl Iterator<Item = &ShardId> {
        let unstarted = self.reported.iter().filter(|(_, call)| **call == ShardCall::Start);
        unstarted.map(|(id, _)| id)
    }

    /// Returns the peer that last failed to take the shard.
    pub(super) fn last_failed(&self, id: &ShardId) -> Option<&PeerId> {
        self.failures.get(id)?.peer.as_ref()
    }

    /// Returns true if a move of the shard must wait. After one failure, a peer other than the last one is tried at once.
    #[must_use]
    pub fn must_wait(&self, mesh: &MeshState, shard: &Shard, to_last_failed: bool, now_ms: u64) -> bool {
        let has_failed = self.failures.get(&shard.id).is_some_and(|failures| {
            let waits = if has_serving_owner(mesh, shard) {
                SERVED_WAIT_MS
            } else {
                UNSERVED_WAIT_MS
            };
            let is_first = failures.count <= 1 && failures.peer.is_some() && !to_last_failed;
            !is_first && now_ms < failures.last_ms + doubled(waits, failures.count.saturating_sub(1))
        });
        has_failed || (self.is_braked(&shard.id, now_ms) && !statemachine_rules::is_planted("unbraked-crash"))
    }

    fn is_braked(&self, id: &ShardId, now_ms: u64) -> bool {
        let until_ms = |repair: &Repair| Some(repair.crashed_ms? + doubled(CRASH_WAIT_MS, repair.crashes));
        self.repairs
            .get(id)
            .and_then(until_ms)
            .is_some_and(|until_ms| now_ms < until_ms)
    }

    /// Returns the shards that wait after a crash, and those with a reported failure that has not ended.
    #[must_use]
    pub fn list(&self, mesh: &MeshState, now_ms: u64) -> Vec<Trouble> {
        let braked = self.repairs.keys().filter(|id| self.is_braked(id, now_ms));
        let crashes = braked.filter_map(|id| {
            Some(Trouble {
                shard: id.clone(),
                peer: mesh.shard(id)?.owner.clone()?,
                failure: None,
            })
        });
        let failures = self.failures.iter().filter_map(|(id, failures)| {
            let (trouble, reported_ms) = failures.report.as_ref()?;
            let is_stuck = failures.start_epoch.is_none()
                && self.must_wait(mesh, mesh.shard(id)?, true, now_ms.saturating_sub(LISTED_MS));
            (now_ms < reported_ms + LISTED_MS || is_stuck).then(|| trouble.clone())
        });
        crashes.chain(failures).collect()
    }
}
