//! Merges neighbours that have been cold for a while, and finds those that a move has to bring together first.

use std::collections::BTreeSet;

use statemachine_rules::is_planted;

use super::scan::{RESIZES_MAX, SPLIT_PERCENT, Scan, Weighing, is_isolated};
use crate::{Command, MergeShards, record::Shard};

/// Neighbours are cold if together they stay below this percentage of a share.
const MERGE_PERCENT: u64 = 4;
/// No merge makes a shard wider than if each peer had this many.
const PER_PEER_MIN: u64 = 16;
/// Shards move in order to merge only above this many shards per peer.
const GATHER_PER_PEER: u64 = 32;
/// A key that has not been hot stays isolated for this long, because an operator may have isolated it ahead of an event.
const ISOLATION_KEPT_MS: u64 = 86_400_000;

/// Two cold neighbours on different owners: the number and the epoch of each.
pub type ColdPair = [(u32, u64); 2];

/// The timers of one namespace.
#[derive(Debug, Default, Clone)]
pub struct Merges {
    /// The cuts between cold neighbours, in order, each with the mesh time since which it has been one.
    /// A cut keeps its timer if a neighbour moves or merges with a third shard.
    cold_cuts: Vec<(u64, u64)>,
    /// The first hashes of the isolated keys that this leader has seen hot.
    hot_keys: BTreeSet<u64>,
    /// The pairs to gather. No shard is in two of them.
    pub apart: Vec<ColdPair>,
}

impl Merges {
    /// Returns the merges. `isolating` are the keys that the splits of this scan isolate.
    pub fn plan(&mut self, scan: &Scan<'_>, isolating: BTreeSet<u64>) -> Vec<Command> {
        self.update_hot_keys(scan, isolating);
        let due = self.update_cold_cuts(scan);
        let mut is_taken = vec![false; scan.shards.len()];
        let mut take = |same_owner: bool, count: usize| {
            let pairs = due.iter().filter_map(|&index| {
                let pair @ [left, right] = [index, index + 1].map(|index| scan.shards[index].1);
                let is_free = |shard: &Shard| !scan.planned.contains_key(&shard.id) && scan.is_resizable(shard);
                let fits = (left.owner == right.owner) == same_owner && !is_taken[index] && !is_taken[index + 1];
                (fits && is_free(left) && is_free(right)).then(|| {
                    is_taken[index..=index + 1].fill(true);
                    pair
                })
            });
            Vec::from_iter(pairs.take(count))
        };
        let together = take(true, RESIZES_MAX);
        let surplus = (scan.shards.len() as u64).saturating_sub(scan.per_peer(GATHER_PER_PEER));
        // Merges without a move go first. Some pairs cannot move, so the planner gets more than fit into a plan.
        let wanted = surplus.min(4 * scan.input.mesh.settings().rebalance_plan_moves);
        let apart = take(false, if together.is_empty() { wanted as usize } else { 0 }).into_iter();
        self.apart = apart
            .map(|pair| pair.map(|shard| (shard.id.index, shard.epoch)))
            .collect();
        let merges = together.into_iter().map(|[left, right]| MergeShards {
            left: left.id.clone(),
            right: right.id.clone(),
            epochs: (left.epoch, right.epoch),
        });
        merges.map(Command::from).collect()
    }

    fn update_hot_keys(&mut self, scan: &Scan<'_>, isolating: BTreeSet<u64>) {
        let earlier = std::mem::replace(&mut self.hot_keys, isolating);
        let limit = scan.recent.part(SPLIT_PERCENT);
        let isolated = scan
            .shards
            .iter()
            .filter(|(_, shard)| is_isolated(scan.namespace, shard));
        let hot = isolated.filter(|(range, shard)| earlier.contains(&range.first) || scan.recent.load(shard) > limit);
        self.hot_keys.extend(hot.map(|(range, _)| range.first));
    }

    /// Updates the timers. Returns the position in `scan.shards` of the left shard of each pair whose hold time is over.
    fn update_cold_cuts(&mut self, scan: &Scan<'_>) -> Vec<usize> {
        let percent = if is_planted("merge-at-split-threshold") {
            SPLIT_PERCENT
        } else {
            MERGE_PERCENT
        };
        let weighings = [scan.recent, scan.smoothed].map(|weighing| (weighing, weighing.part(percent)));
        let (now, width_max) = (scan.input.now, scan.width_at(PER_PEER_MIN));
        let is_kept = |first: u64, shard: &Shard| {
            let is_young = now.wall_ms.saturating_sub(shard.meta.created_wall_ms) < ISOLATION_KEPT_MS;
            !shard.readers.is_empty()
                || (is_young && is_isolated(scan.namespace, shard) && !self.hot_keys.contains(&first))
        };
        let mut earlier = self.cold_cuts.iter().peekable();
        let (mut cold_cuts, mut due) = (Vec::new(), Vec::new());
        let pairs = scan.shards.iter().zip(scan.shards.iter().skip(1));
        for (index, (&(low, left), &(high, right))) in pairs.enumerate() {
            let is_cold = |(weighing, limit): &(Weighing<'_>, u64)| weighing.load(left) + weighing.load(right) < *limit;
            let is_narrow = low.width() + high.width() <= width_max;
            if !is_narrow || !weighings.iter().all(is_cold) || is_kept(low.first, left) || is_kept(high.first, right) {
                continue;
            }
            while earlier.next_if(|(cut, _)| *cut < high.first).is_some() {}
            let timer = earlier.next_if(|(cut, _)| *cut == high.first);
            let since_ms = timer.map_or(now.mesh_time_ms, |(_, since_ms)| *since_ms);
            cold_cuts.push((high.first, since_ms));
            due.extend((now.mesh_time_ms >= since_ms + scan.hold_ms()).then_some(index));
        }
        self.cold_cuts = cold_cuts;
        due
    }
}
