//! Compares work on shards by range, and replaces served shards at a split or merge.
//!
//! A split gives the same keys other numbers, and a reused number names other keys. Numbers alone therefore prove nothing.

use std::collections::{BTreeMap, BTreeSet};

use statemachine_rules::is_planted;

use super::{Action, Core, RangeMap, ServingGate, Shard, ShardKey, Token};

/// Shards that do not overlap, by number and by extent.
#[derive(Debug, Default)]
pub(super) struct ShardSet {
    by_key: BTreeMap<ShardKey, Shard>,
    by_extent: RangeMap<u32>,
}

impl ShardSet {
    pub(super) fn get(&self, key: &ShardKey) -> Option<&Shard> {
        self.by_key.get(key)
    }

    pub(super) fn insert(&mut self, shard: Shard) {
        self.by_extent.insert(shard.extent(), shard.key.shard);
        self.by_key.insert(shard.key.clone(), shard);
    }

    pub(super) fn remove(&mut self, key: &ShardKey) -> Option<Shard> {
        let shard = self.by_key.remove(key)?;
        self.by_extent.remove_if(shard.extent(), |number| *number == key.shard);
        Some(shard)
    }

    /// Returns true if a shard with another number overlaps this one.
    pub(super) fn has_other_in(&self, shard: &Shard) -> bool {
        let mut numbers = self.by_extent.overlapping(shard.extent());
        numbers.any(|number| *number != shard.key.shard) && !is_planted("stop-by-number")
    }
}

impl Core {
    /// Makes the core replace served shards by [`Action::Resize`]. Otherwise it stops the old shards and starts the new ones.
    #[must_use]
    pub fn resizing(mut self, resizes: bool) -> Self {
        self.resizes = resizes;
        self
    }

    /// Returns the shard that is served or stopping under a number.
    pub fn working_shard(&self, key: &ShardKey) -> Option<&Shard> {
        self.working.get(key)
    }

    /// Returns the numbers that the mesh now uses for a shard's keys on this peer.
    pub(in crate::peer) fn numbers_of(&self, shard: &Shard) -> Vec<u32> {
        if !shard.is_elastic() {
            return vec![shard.key.shard];
        }
        let current = self.view_extents.overlapping(shard.extent());
        current.map(|key| key.shard).collect()
    }

    /// Returns true if all work on a shard's keys has definitely ended.
    pub(super) fn has_stopped(&self, shard: &Shard) -> bool {
        let is_working = self.working.get(&shard.key).is_some_and(|other| other.overlaps(shard));
        !is_working && !self.working.has_other_in(shard) && !self.stop_failed.overlaps(shard.extent())
    }

    /// Returns true if no stop or preparation uses the shard's number or keys, and no other shard serves its keys.
    pub(super) fn is_free(&self, shard: &Shard) -> bool {
        !self.stopping.contains_key(&shard.key)
            && self.active_preparations.get(&shard.key).is_none()
            && !self.active_preparations.has_other_in(shard)
            && !self.working.has_other_in(shard)
    }

    /// Returns true if the view has another shard under this one's number, or if an elastic shard has left it.
    pub(super) fn is_replaced(&self, shard: &Shard) -> bool {
        let current = self.view.get(&shard.key);
        current.map_or(shard.is_elastic(), |state| !state.shard.is_same(shard))
    }

    /// Returns true if this peer owns some keys of a replaced shard in a new one.
    pub(super) fn is_resized(&self, shard: &Shard) -> bool {
        let mut successors = self.view_extents.overlapping(shard.extent());
        shard.is_elastic() && successors.any(|key| self.view.get(key).is_some_and(|state| state.is_owner))
    }

    /// Marks the shards that may have waited for work on this one.
    pub(super) fn wake_waiters_of(&mut self, shard: &Shard) {
        for key in self.view_extents.overlapping(shard.extent()) {
            self.dirty.add(key);
        }
    }

    /// Replaces each run of adjacent served shards whose keys the last unit gave to new shards on this peer.
    pub(super) fn resize(&mut self, gate: ServingGate, keys: &BTreeSet<ShardKey>, actions: &mut Vec<Action>) {
        let served = keys
            .iter()
            .filter_map(|key| Some((self.working.get(key)?, *self.serving.get(key)?)));
        let replaced = served.filter(|(shard, _)| shard.is_elastic() && self.is_replaced(shard));
        let mut replaced: Vec<_> = replaced.map(|(shard, token)| (shard.clone(), token)).collect();
        replaced.sort_by(|(one, _), (other, _)| one.hashes().cmp(&other.hashes()));
        for old in replaced.chunk_by(|(one, _), (next, _)| one.precedes(next)) {
            let Some(new) = self.successors(gate, old) else {
                continue;
            };
            for (shard, _) in old {
                self.serving.remove(&shard.key);
                self.affinity.remove(&shard.key);
                self.deferred.remove(&shard.key);
                self.working.remove(&shard.key);
            }
            for (shard, token) in &new {
                self.serve(shard.clone(), *token);
            }
            let old = old.to_vec();
            actions.push(Action::Resize { old, new });
        }
    }

    /// Returns the shards that cover exactly the hashes of adjacent `old` ones, if all of them can be served now.
    fn successors(&self, gate: ServingGate, old: &[(Shard, Token)]) -> Option<Vec<(Shard, Token)>> {
        let (namespace, mut range) = old.first()?.0.hashes();
        range.last = old.last()?.0.range.last;
        let successor = |key: &ShardKey| {
            let shard = &self.view.get(key)?.shard;
            let is_used = self.working.get(key).is_some()
                || self.preparing.contains_key(key)
                || self.active_preparations.get(key).is_some();
            let token = self.serving_token(gate, key)?;
            (shard.is_elastic() && !is_used).then(|| (shard.clone(), token))
        };
        let overlapping = self.view_extents.overlapping((namespace, range));
        let mut new = overlapping.map(successor).collect::<Option<Vec<_>>>()?;
        new.reverse();
        let has_same_ends = (new.first()?.0.range.first, new.last()?.0.range.last) == (range.first, range.last);
        let has_no_gap = new.windows(2).all(|pair| pair[0].0.precedes(&pair[1].0));
        (has_same_ends && has_no_gap).then_some(new)
    }
}
