//! Splits the load in each owner's latest report over its shards.

use std::collections::{BTreeMap, BTreeSet};

use statemachine::{
    MeshState, PeerId,
    presence::HeartbeatState,
    record::{HashRange, Shard, ShardId},
};

use crate::ports::Presence;

/// A shard's load on its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShardLoad {
    pub load: u64,
    /// True if the owner's report lists the shard.
    pub measured: bool,
}

/// Returns the load of each of these shards; `None` if its owner reports no load.
pub(super) fn loads_of(mesh: &MeshState, presence: &dyn Presence, shards: &[&Shard]) -> Vec<Option<ShardLoad>> {
    let owners = BTreeSet::from_iter(shards.iter().filter_map(|shard| shard.owner.as_ref()));
    let owners = Vec::from_iter(owners.into_iter().cloned());
    let heartbeats = owners.iter().zip(presence.heard(&owners));
    let splits = heartbeats.filter_map(|(owner, heartbeat)| Some((owner, LoadSplit::new(mesh, owner, &heartbeat?)?)));
    let mut splits = BTreeMap::from_iter(splits);
    let loads = shards.iter().map(|shard| {
        let owner = shard.owner.as_ref()?;
        Some(splits.get_mut(owner)?.load_of(mesh, owner, shard))
    });
    loads.collect()
}

/// One owner's load by shard.
struct LoadSplit {
    listed: BTreeMap<ShardId, u64>,
    /// The mean load of the other shards.
    other: u64,
    /// No unlisted elastic shard is heavier than the lightest listed one.
    lightest_range: u64,
    /// The mean width of the unlisted elastic shards. It takes a pass over the owner's shards, so it is computed on first use.
    mean_width: Option<u128>,
}

impl LoadSplit {
    /// Returns `None` if the owner reports no load.
    fn new(mesh: &MeshState, owner: &PeerId, heartbeat: &HeartbeatState) -> Option<Self> {
        let report = Some(&heartbeat.report).filter(|report| report.capacity > 0)?;
        let is_elastic = |id: &ShardId| mesh.namespace(&id.namespace).is_some_and(|one| one.elastic.is_some());
        let fixed = report.hottest.iter().filter(|hot| !is_elastic(&hot.id));
        let fixed = fixed.map(|hot| (mesh.shard(&hot.id), hot.load));
        let ranges = || heartbeat.ranges.iter().flat_map(|ranges| &ranges.entries);
        let (mut remainder, mut listed) = (report.load, BTreeMap::new());
        for (shard, load) in fixed.chain(ranges().map(|entry| (entry.shard(mesh), entry.load))) {
            remainder = remainder.saturating_sub(load);
            let owned = shard.filter(|shard| shard.owner.as_ref() == Some(owner));
            listed.extend(owned.map(|shard| (shard.id.clone(), load)));
        }
        let others = mesh.owned_count(owner).saturating_sub(listed.len() as u64).max(1);
        Some(Self {
            listed,
            other: remainder.saturating_add(others / 2) / others,
            lightest_range: ranges().map(|entry| entry.load).min().unwrap_or(u64::MAX),
            mean_width: None,
        })
    }

    fn load_of(&mut self, mesh: &MeshState, owner: &PeerId, shard: &Shard) -> ShardLoad {
        let listed = self.listed.get(&shard.id).copied();
        let load = listed.unwrap_or_else(|| {
            shard
                .range
                .map_or(self.other, |range| self.by_width(mesh, owner, range))
        });
        ShardLoad {
            load,
            measured: listed.is_some(),
        }
    }

    fn by_width(&mut self, mesh: &MeshState, owner: &PeerId, range: HashRange) -> u64 {
        let mean_width = *self.mean_width.get_or_insert_with(|| {
            let unlisted = mesh
                .owned_after(owner, None)
                .filter(|shard| !self.listed.contains_key(&shard.id));
            let widths = unlisted.filter_map(|shard| shard.range).map(HashRange::width);
            let (count, sum) = widths.fold((0, 0), |(count, sum), width| (count + 1, sum + width));
            sum / u128::max(count, 1)
        });
        let load = u128::from(self.other) * range.width() / mean_width.max(1);
        load.min(self.lightest_range.into()) as u64
    }
}
