//! The crash brake: an index of the shards whose owners have crashed, and of those that must wait for their next owner.
//!
//! Every node builds it from units as they are committed, so a new leader has it too. It is not stored. It therefore
//! differs between nodes, and apply must never read it. The rule itself is in `streak`.

mod streak;

use imbl::OrdMap;

use self::streak::{Crash, PROBATION_MAX_MS, Streak};
use super::MeshState;
use crate::{
    Event, Outcome, Record, ServiceId, Unit,
    record::{Health, MoveCause, Peer, Shard, ShardId},
};

/// A service's last crash is forgotten after this time, in ms. It covers a slow takeover and the probation after it.
const CRASH_KEPT_MS: u64 = 2 * PROBATION_MAX_MS;

/// Each map has at most one entry per shard, or per service.
#[derive(Debug, Default, Clone)]
pub(super) struct Repairs {
    /// The latest streak of each shard that has lost an owner.
    streaks: OrdMap<ShardId, Streak>,
    /// The mesh time until which a shard waits, if it is blamed for its present owner's crash.
    brakes: OrdMap<ShardId, u64>,
    /// The mesh time of each service's last crash.
    last_crashes: OrdMap<ServiceId, u64>,
}

impl Repairs {
    /// Passes streaks on to the shards that replace others, so that a split or merge does not release the brake.
    fn inherit(&mut self, old: &[&ShardId], new: &[ShardId]) {
        let streaks = old.iter().filter_map(|id| self.streaks.get(*id)).copied();
        if let Some(streak) = streaks.max_by_key(Streak::severity) {
            self.streaks.extend(new.iter().map(|id| (id.clone(), streak)));
        }
    }

    /// Notes a service's crash, and returns the mesh time of its previous one.
    fn replace_last_crash(&mut self, service: &ServiceId, now_ms: u64) -> Option<u64> {
        let all = std::mem::take(&mut self.last_crashes).into_iter();
        self.last_crashes = all
            .filter(|(_, at_ms)| now_ms.saturating_sub(*at_ms) <= CRASH_KEPT_MS)
            .collect();
        self.last_crashes.insert(service.clone(), now_ms)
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
                    self.repairs.streaks.remove(&before.id);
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
            // After a death that was no proven crash, the streak begins anew.
            let streak = self.repairs.streaks.get(&before.id).copied();
            let streak = streak.filter(Streak::awaits_takeover).unwrap_or_default();
            self.repairs
                .streaks
                .insert(before.id.clone(), streak.after_takeover(now_ms));
        }
    }

    /// Adds a peer's crash to the streak of each of its shards.
    fn index_crash(&mut self, peer: &Peer, now_ms: u64) {
        let Some(service) = peer.service() else { return };
        let shards = Vec::from_iter(self.owned_by(&peer.id).cloned());
        let others_dead = self.dead_peers(service.as_str()).filter(|(_, id)| *id != peer.id);
        let dead = others_dead.count() as u64 + 1;
        let crash = Crash {
            at_ms: now_ms,
            previous_ms: self.repairs.replace_last_crash(service, now_ms),
            shards: shards.len() as u64,
            survivors: self.joined_count(service.as_str()).saturating_sub(dead),
        };

        for id in shards {
            let before = self.repairs.streaks.get(&id).copied().unwrap_or_default();
            let streak = before.after_crash(crash);
            if let Some(until_ms) = streak.wait_until_ms() {
                self.repairs.brakes.insert(id.clone(), until_ms);
            }
            self.repairs.streaks.insert(id, streak);
        }
    }

    /// Returns true if a shard waits because crashes have followed it from owner to owner.
    #[must_use]
    pub fn is_braked(&self, id: &ShardId, now_ms: u64) -> bool {
        if statemachine_rules::is_planted("unbraked-crash") {
            return false;
        }
        self.repairs.brakes.get(id).is_some_and(|until_ms| now_ms < *until_ms)
    }

    /// Returns the shards for which [`Self::is_braked`] holds.
    pub(crate) fn braked_shards(&self, now_ms: u64) -> impl Iterator<Item = &ShardId> {
        self.repairs.brakes.keys().filter(move |id| self.is_braked(id, now_ms))
    }
}
