//! An index of shards by peer.

use std::ops::Bound;

use imbl::{OrdMap, OrdSet};

use crate::{
    NamespaceId, PeerId,
    record::{Shard, ShardId},
};

/// The shards of each peer, in order. A peer without shards has no entry.
///
/// Each peer has its own set, so an insert copies only small nodes of a shallow tree, however many shards the mesh has.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct ByPeer(OrdMap<PeerId, OrdSet<ShardId>>);

impl ByPeer {
    pub(super) fn insert(&mut self, peer: &PeerId, shard: &ShardId) {
        match self.0.get_mut(peer) {
            Some(shards) => drop(shards.insert(shard.clone())),
            None => drop(self.0.insert(peer.clone(), OrdSet::unit(shard.clone()))),
        }
    }

    pub(super) fn remove(&mut self, peer: &PeerId, shard: &ShardId) {
        let Some(shards) = self.0.get_mut(peer) else { return };
        shards.remove(shard);
        if shards.is_empty() {
            self.0.remove(peer);
        }
    }

    /// Returns the number of a peer's shards, without walking them.
    pub(super) fn count(&self, peer: &PeerId) -> u64 {
        self.0.get(peer).map_or(0, |shards| shards.len() as u64)
    }

    /// Returns the number of shards of each peer that has any, in order of peer.
    pub(super) fn counts(&self) -> impl Iterator<Item = (&PeerId, u64)> {
        self.0.iter().map(|(peer, shards)| (peer, shards.len() as u64))
    }

    /// Returns true if a peer has a shard of the namespace.
    pub(super) fn has_any_in(&self, peer: &PeerId, namespace: &NamespaceId) -> bool {
        let first = ShardId {
            namespace: namespace.clone(),
            index: 0,
        };
        let next = self.0.get(peer).and_then(|shards| shards.range(first..).next());
        next.is_some_and(|shard| shard.namespace == *namespace)
    }

    /// Returns a peer's shards of all other namespaces. Walks its shards only if it has such a one.
    pub(super) fn shards_outside(&self, peer: &PeerId, namespace: &str) -> impl Iterator<Item = &ShardId> {
        let is_outside = move |shard: &ShardId| shard.namespace.as_str() != namespace;
        let mixed = self
            .0
            .get(peer)
            .filter(|shards| shards.get_min().into_iter().chain(shards.get_max()).any(is_outside));
        mixed.into_iter().flatten().filter(move |shard| is_outside(shard))
    }

    /// Returns a peer's shards, from the one after `after`.
    pub(super) fn shards_of(&self, peer: &PeerId, after: Option<&ShardId>) -> impl Iterator<Item = &ShardId> {
        let range = (
            after.cloned().map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        self.0.get(peer).map(|shards| shards.range(range)).into_iter().flatten()
    }

    /// Returns a peer's shards in one namespace.
    pub(super) fn within(&self, peer: &PeerId, namespace: &NamespaceId) -> impl Iterator<Item = &ShardId> {
        let [first, last] = [0, u32::MAX].map(|index| ShardId {
            namespace: namespace.clone(),
            index,
        });
        self.0
            .get(peer)
            .map(|shards| shards.range(first..=last))
            .into_iter()
            .flatten()
    }

    /// Returns all shards in order of peer, from the one after `last`. Returns none if `last` has no owner.
    pub(super) fn all_after(&self, last: Option<&Shard>) -> impl Iterator<Item = &ShardId> {
        let rest_of_owner = last.and_then(|shard| Some(self.shards_of(shard.owner.as_ref()?, Some(&shard.id))));
        let start = match last {
            None => Some(Bound::Unbounded),
            Some(shard) => shard.owner.clone().map(Bound::Excluded),
        };
        let later_peers = start.map(|start| self.0.range((start, Bound::Unbounded)));
        let later = later_peers.into_iter().flatten().flat_map(|(_, shards)| shards);
        rest_of_owner.into_iter().flatten().chain(later)
    }
}
