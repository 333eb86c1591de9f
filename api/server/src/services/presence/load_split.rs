//! Splits the load in each owner's latest report over its shards.

use std::collections::{BTreeMap, BTreeSet};

use statemachine::{
    MeshState, PeerId,
    load::{LoadUnit, Loads},
    presence::HeartbeatState,
    record::{Shard, ShardId},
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
pub(super) fn loads_of(
    mesh: &MeshState,
    presence: &dyn Presence,
    estimates: &Loads,
    shards: &[&Shard],
) -> Vec<Option<ShardLoad>> {
    let owners = BTreeSet::from_iter(shards.iter().filter_map(|shard| shard.owner.as_ref()));
    let owners = Vec::from_iter(owners.into_iter().cloned());
    let heartbeats = owners.iter().zip(presence.heard(&owners));
    let splits = heartbeats.filter_map(|(owner, heartbeat)| Some((owner, LoadSplit::new(mesh, owner, &heartbeat?)?)));
    let splits = BTreeMap::from_iter(splits);
    let load_of = |shard: &&Shard| Some(splits.get(shard.owner.as_ref()?)?.load_of(estimates, shard));
    shards.iter().map(load_of).collect()
}

/// One owner's load by shard.
struct LoadSplit {
    listed: BTreeMap<ShardId, u64>,
    /// The mean load of the other shards.
    other: u64,
}

impl LoadSplit {
    /// Returns `None` if the owner reports no load.
    fn new(mesh: &MeshState, owner: &PeerId, heartbeat: &HeartbeatState) -> Option<Self> {
        let report = Some(&heartbeat.report).filter(|report| report.capacity > 0)?;
        let is_elastic = |id: &ShardId| mesh.namespace(&id.namespace).is_some_and(|one| one.elastic.is_some());
        let fixed = report.hottest.iter().filter(|hot| !is_elastic(&hot.id));
        let fixed = fixed.map(|hot| (mesh.shard(&hot.id), hot.load));
        let ranges = heartbeat.ranges.iter().flat_map(|ranges| &ranges.entries);
        let (mut remainder, mut listed) = (report.load, BTreeMap::new());
        for (shard, load) in fixed.chain(ranges.map(|entry| (entry.shard(mesh), entry.load))) {
            remainder = remainder.saturating_sub(load);
            let owned = shard.filter(|shard| shard.owner.as_ref() == Some(owner));
            listed.extend(owned.map(|shard| (shard.id.clone(), load)));
        }
        let others = mesh.owned_count(owner).saturating_sub(listed.len() as u64).max(1);
        Some(Self {
            listed,
            other: remainder.saturating_add(others / 2) / others,
        })
    }

    fn load_of(&self, estimates: &Loads, shard: &Shard) -> ShardLoad {
        let listed = self.listed.get(&shard.id).copied();
        // The leader's estimate accounts for the shard's width, and for the load that it inherited in a split or merge.
        let estimate = || {
            let pool = estimates
                .namespace_pool(&shard.id.namespace)
                .filter(|_| shard.range.is_some())?;
            let pool = estimates.pools().get(pool).filter(|pool| pool.unit == LoadUnit::Load)?;
            Some(pool.display(estimates.shard(&shard.id)))
        };
        ShardLoad {
            load: listed.or_else(estimate).unwrap_or(self.other),
            measured: listed.is_some(),
        }
    }
}
