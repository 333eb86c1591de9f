//! An index of shards by peer.

use std::ops::Bound;

use imbl::{OrdMap, OrdSet};

use crate::{
    NamespaceId, PeerId,
    record::{Shard, ShardId},
};

/// Each peer's shards in order, with their count. Apply needs the count for every move, and must not iterate over tens
/// of thousands of shards for it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct ByPeer {
    all: OrdSet<(PeerId, ShardId)>,
    counts: OrdMap<PeerId, u64>,
}

impl ByPeer {
    pub(super) fn insert(&mut self, peer: &PeerId, shard: &ShardId) {
        if self.all.insert((peer.clone(), shard.clone())).is_none() {
            *self.counts.entry(peer.clone()).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, peer: &PeerId, shard: &ShardId) {
        if self.all.remove(&(peer.clone(), shard.clone())).is_none() {
            return;
        }
        match self.count(peer).saturating_sub(1) {
            0 => drop(self.counts.remove(peer)),
            left => drop(self.counts.insert(peer.clone(), left)),
        }
    }

    /// Returns the number of a peer's shards.
    pub(super) fn count(&self, peer: &PeerId) -> u64 {
        self.counts.get(peer).copied().unwrap_or_default()
    }

    /// Returns a peer's shards, starting after `after`.
    pub(super) fn of(&self, peer: &PeerId, after: Option<&ShardId>) -> impl Iterator<Item = &ShardId> {
        let peer = peer.clone();
        let start = after.map_or_else(
            || Bound::Included((peer.clone(), least())),
            |after| Bound::Excluded((peer.clone(), after.clone())),
        );
        self.all
            .range((start, Bound::Unbounded))
            .take_while(move |(other, _)| *other == peer)
            .map(|(_, shard)| shard)
    }

    /// Returns all shards ordered by peer, starting after `last` in its owner's list. Returns nothing if `last` has no
    /// owner.
    pub(super) fn from(&self, last: Option<&Shard>) -> impl Iterator<Item = &ShardId> {
        let start = match last {
            None => Some(Bound::Unbounded),
            Some(shard) => shard
                .owner
                .clone()
                .map(|owner| Bound::Excluded((owner, shard.id.clone()))),
        };
        let listed = start.map(|start| self.all.range((start, Bound::Unbounded)));
        listed.into_iter().flatten().map(|(_, shard)| shard)
    }
}

fn least() -> ShardId {
    ShardId {
        namespace: NamespaceId::least(),
        index: 0,
    }
}
