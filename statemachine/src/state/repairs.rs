//! The crash brake: an index of the shards that a repair has moved, and of those whose new owner then crashed.
//!
//! Every node builds it from units as they are committed, so a new leader has it too. It is not stored. It therefore
//! differs between nodes, and apply must never read it.

use imbl::OrdMap;
use statemachine_rules::backoff::Backoff;

use super::MeshState;
use crate::{
    Event, Outcome, Record, Unit,
    record::{Health, MoveCause, Peer, Shard, ShardId},
};

/// A crash within this time after a repair counts against the repaired shards, in ms.
const CRASH_WITHIN_MS: u64 = 5_000;
/// The first and the longest wait after such a crash. Each further crash doubles it.
const WAIT: Backoff = Backoff::from_secs(15, 300);

/// Each map has at most one entry per shard.
#[derive(Debug, Default, Clone)]
pub(super) struct Repairs {
    /// The time after each shard's last repair in which a crash counts against it.
    probations: OrdMap<ShardId, Period>,
    /// The wait of each shard whose present owner crashed in that time.
    brakes: OrdMap<ShardId, Period>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Period {
    until_ms: u64,
    /// The number of owners in a row that crashed soon after they got the shard.
    crashes: u32,
}

impl Repairs {
    /// Passes probations on to the shards that replace others, so that a split or merge does not release the brake.
    fn inherit(&mut self, old: &[&ShardId], new: &[ShardId]) {
        if let Some(probation) = old.iter().filter_map(|id| self.probations.get(*id)).max().copied() {
            self.probations.extend(new.iter().map(|id| (id.clone(), probation)));
        }
    }
}

impl MeshState {
    /// Indexes a unit, before its changes are committed.
    pub(super) fn index_repairs(&mut self, unit: &Unit) {
        let Outcome::Applied { changes, events } = &unit.outcome else {
            return;
        };
        for event in events {
            if let Event::ShardSplit { shard, into } = event {
                self.repairs.inherit(&[shard], into);
            } else if let Event::ShardsMerged { left, right, into } = event {
                self.repairs.inherit(&[left, right], std::slice::from_ref(into));
            }
        }
        let now_ms = unit.stamp.mesh_time_ms;
        for change in changes {
            match (&change.before, &change.after) {
                (Some(Record::Shard(before)), Some(Record::Shard(after))) if before.epoch != after.epoch => {
                    self.index_new_process(before, after, now_ms);
                }
                (Some(Record::Shard(before)), None) => {
                    self.repairs.probations.remove(&before.id);
                    self.repairs.brakes.remove(&before.id);
                }
                (Some(Record::Peer(before)), Some(Record::Peer(after)))
                    if after.recovery().has_crashed && !before.recovery().has_crashed =>
                {
                    self.index_crash(after, now_ms);
                }
                _ => {}
            }
        }
    }

    /// Indexes a shard that has got a new owner, or whose owner has a successor.
    fn index_new_process(&mut self, before: &Shard, after: &Shard, now_ms: u64) {
        let brake = self.repairs.brakes.remove(&before.id);
        let owner = before.owner.as_ref().and_then(|owner| self.peer(owner));
        // The owner may have died after the move began, or have got a successor since.
        let was_unserved = owner.is_some_and(|owner| owner.health == Health::Dead)
            || before
                .moving
                .as_ref()
                .is_some_and(|moving| moving.cause == MoveCause::Died);
        if brake.is_some() || (was_unserved && before.owner != after.owner) {
            let probation = Period {
                until_ms: now_ms.saturating_add(CRASH_WITHIN_MS),
                crashes: brake.map_or(0, |brake| brake.crashes),
            };
            self.repairs.probations.insert(before.id.clone(), probation);
        }
    }

    fn index_crash(&mut self, peer: &Peer, now_ms: u64) {
        let brakes = Vec::from_iter(self.owned_by(&peer.id).filter_map(|id| {
            let probation = self
                .repairs
                .probations
                .get(id)
                .filter(|probation| now_ms <= probation.until_ms)?;
            let wait_ms = WAIT.delay_ms(probation.crashes);
            let brake = Period {
                until_ms: now_ms.saturating_add(wait_ms),
                crashes: probation.crashes.saturating_add(1),
            };
            Some((id.clone(), brake))
        }));
        self.repairs.brakes.extend(brakes);
    }

    /// Returns true if a shard waits because its owner crashed soon after a repair.
    pub(crate) fn is_braked(&self, id: &ShardId, now_ms: u64) -> bool {
        if statemachine_rules::is_planted("unbraked-crash") {
            return false;
        }
        self.repairs.brakes.get(id).is_some_and(|brake| now_ms < brake.until_ms)
    }

    /// Returns the shards for which [`Self::is_braked`] holds.
    pub(crate) fn braked_shards(&self, now_ms: u64) -> impl Iterator<Item = &ShardId> {
        self.repairs.brakes.keys().filter(move |id| self.is_braked(id, now_ms))
    }
}
