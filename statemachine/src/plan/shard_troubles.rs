//! Shards that fail on their peers. Each waits by itself, so that it delays no other shard.
//!
//! This is soft state of one leader.

use std::collections::BTreeMap;

use statemachine_rules::backoff::Backoff;

use super::shards::has_serving_owner;
use crate::{
    MeshState, PeerId, Revision,
    presence::{Reports, ShardCall},
    record::{MoveStep, Shard, ShardId},
};

/// The first and the longest wait of a shard that is served meanwhile. Each failure doubles it.
const SERVED_WAIT: Backoff = Backoff::from_millis(SLOW_START_MS, SERVED_WAIT_MAX_MS);
const SERVED_WAIT_MAX_MS: u64 = 300_000;
/// The waits of a shard whose owner is dead.
const UNSERVED_WAIT: Backoff = Backoff::from_secs(1, 15);
/// An owner that needs this long to give up a shard that it has not started is still inside `start`, in ms.
const SLOW_START_MS: u64 = 5_000;
/// A shard's failures are forgotten after this time without one, in ms.
const KEPT_MS: u64 = 900_000;
/// A start failure stays listed for this time after its last report, in ms. The next owner has reported by then.
const LISTED_MS: u64 = 5_000;

/// The failures of shards.
#[derive(Debug, Default, Clone)]
pub struct ShardTroubles {
    failures: BTreeMap<ShardId, Failures>,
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
    /// True if a start was still running when its shard had to move. Another peer would only begin it anew.
    is_slow: bool,
    /// The last report, with its mesh time.
    report: Option<(Trouble, u64)>,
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

/// Returns the time for which a move has waited for its source to stop.
fn stopping_ms(mesh: &MeshState, shard: &Shard, now_ms: u64) -> Option<u64> {
    let moving = shard
        .moving
        .as_ref()
        .filter(|moving| moving.step == MoveStep::Stopping)?;
    let step_ms = mesh.namespace(&shard.id.namespace)?.spec.policy.step_ms;
    now_ms.saturating_add(step_ms).checked_sub(moving.deadline_ms)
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
    pub(super) fn record_move(&mut self, shard: &Shard) {
        // Only the new owner's report shows if it can start the shard.
        if self
            .failures
            .get(&shard.id)
            .is_some_and(|failures| failures.start_epoch.is_none())
        {
            self.failures.remove(&shard.id);
        }
    }

    /// Finds the slow starts, and forgets old troubles.
    pub(super) fn update(&mut self, mesh: &MeshState, now_ms: u64) {
        self.failures.retain(|id, failures| {
            let reported_ms = failures.report.as_ref().map_or(0, |(_, at_ms)| *at_ms);
            let created = mesh.shard(id).map(|shard| shard.meta.created.revision);
            created.is_some_and(|created| *failures.created.get_or_insert(created) == created)
                && now_ms < failures.last_ms.max(reported_ms) + KEPT_MS
        });
        for shard in mesh.moving_shards() {
            let failures = self.failures.get_mut(&shard.id);
            if let Some(failures) = failures.filter(|failures| failures.start_epoch == Some(shard.epoch)) {
                failures.is_slow |=
                    stopping_ms(mesh, shard, now_ms).is_some_and(|waited_ms| waited_ms >= SLOW_START_MS);
            }
        }
    }

    /// Returns the shards that have failed recently.
    pub(crate) fn failed(&self) -> impl Iterator<Item = &ShardId> {
        self.failures.keys()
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
    pub(super) fn must_wait(&self, mesh: &MeshState, shard: &Shard, to: Option<&PeerId>, now_ms: u64) -> bool {
        self.failures.get(&shard.id).is_some_and(|failures| {
            let is_first = failures.count <= 1 && failures.peer.as_ref().is_some_and(|failed| Some(failed) != to);
            let wait_ms = match has_serving_owner(mesh, shard) {
                true if failures.is_slow && self.reported(&shard.id) == Some(ShardCall::Start) => SERVED_WAIT_MAX_MS,
                true => SERVED_WAIT.delay_ms(failures.count.saturating_sub(1)),
                false => UNSERVED_WAIT.delay_ms(failures.count.saturating_sub(1)),
            };
            !is_first && now_ms < failures.last_ms + wait_ms
        })
    }

    /// Returns the shards that wait after a crash, and those with a reported failure that has not ended.
    #[must_use]
    pub fn list(&self, mesh: &MeshState, now_ms: u64) -> Vec<Trouble> {
        let crashes = mesh.braked_shards(now_ms).filter_map(|id| {
            Some(Trouble {
                shard: id.clone(),
                peer: mesh.shard(id)?.owner.clone()?,
                failure: None,
            })
        });
        let failures = self.failures.iter().filter_map(|(id, failures)| {
            let (trouble, reported_ms) = failures.report.as_ref()?;
            let is_stuck = failures.start_epoch.is_none()
                && self.must_wait(
                    mesh,
                    mesh.shard(id)?,
                    failures.peer.as_ref(),
                    now_ms.saturating_sub(LISTED_MS),
                );
            (now_ms < reported_ms + LISTED_MS || is_stuck).then(|| trouble.clone())
        });
        crashes.chain(failures).collect()
    }
}
