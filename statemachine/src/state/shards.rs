//! Namespaces and shards, with the indexes for looking up shards.

use std::{ops::Bound, sync::Arc};

use imbl::{OrdMap, OrdSet};

use super::{MeshState, Row, by_peer::ByPeer, ranges::Ranges};
use crate::{
    Hash, NamespaceId, PeerId,
    record::{FencingToken, Namespace, Observations, Shard, ShardId, ShardStatus, Unsaved, Unwatched},
    selector::Selector,
};

/// The shards, indexed by owner, replica, reader, move target and range.
#[derive(Debug, Default, Clone)]
pub(super) struct Shards {
    pub(super) namespaces: OrdMap<NamespaceId, Row<Namespace>>,
    pub(super) all: OrdMap<ShardId, Row<Shard>>,
    pub(super) observations: OrdMap<NamespaceId, Row<Observations>>,
    pub(super) unsaved: OrdMap<NamespaceId, Row<Unsaved>>,
    pub(super) unwatched: Option<Row<Unwatched>>,
    owned: ByPeer,
    replicated: ByPeer,
    read: ByPeer,
    with_readers: OrdSet<ShardId>,
    pub(super) ranges: Ranges,
    /// Moving shards, by target peer.
    moving: ByPeer,
    unowned: OrdSet<ShardId>,
    disabled: OrdSet<ShardId>,
    /// Number of shards in each status.
    statuses: OrdMap<ShardStatus, u64>,
    /// Number of placed replicas per namespace.
    replica_counts: OrdMap<NamespaceId, u64>,
}

impl Shards {
    pub(super) fn insert(&mut self, record: Arc<Shard>, hash: Hash) -> Option<Hash> {
        self.remove_from_indexes(&record.id);
        self.add_to_indexes(&record);
        self.all
            .insert(record.id.clone(), Row { record, hash })
            .map(|row| row.hash)
    }

    pub(super) fn remove(&mut self, id: &ShardId) -> Option<Hash> {
        self.remove_from_indexes(id);
        self.all.remove(id).map(|row| row.hash)
    }

    fn add_to_indexes(&mut self, shard: &Shard) {
        let id = &shard.id;
        match &shard.owner {
            Some(owner) => self.owned.insert(owner, id),
            None => drop(self.unowned.insert(id.clone())),
        }
        for replica in &shard.replicas {
            self.replicated.insert(replica, id);
        }
        for reader in &shard.readers {
            self.read.insert(reader, id);
            self.with_readers.insert(id.clone());
        }
        if shard.status == ShardStatus::Disabled {
            self.disabled.insert(id.clone());
        }
        self.ranges.insert(shard);
        self.update_replica_count(&id.namespace, |count| count.saturating_add(shard.replicas.len() as u64));
        *self.statuses.entry(shard.status).or_default() += 1;
        if let Some(moving) = &shard.moving {
            self.moving.insert(&moving.to, id);
        }
    }

    fn remove_from_indexes(&mut self, id: &ShardId) {
        let Some(before) = self.all.get(id).map(|row| row.record.clone()) else {
            return;
        };
        match &before.owner {
            Some(owner) => self.owned.remove(owner, id),
            None => drop(self.unowned.remove(id)),
        }
        for replica in &before.replicas {
            self.replicated.remove(replica, id);
        }
        for reader in &before.readers {
            self.read.remove(reader, id);
            self.with_readers.remove(id);
        }
        if before.status == ShardStatus::Disabled {
            self.disabled.remove(id);
        }
        self.ranges.remove(&before);
        self.update_replica_count(&id.namespace, |count| {
            count.saturating_sub(before.replicas.len() as u64)
        });
        let left = self.statuses.get(&before.status).copied().unwrap_or_default();
        debug_assert!(left > 0, "the status of {id} was not counted");
        match left.saturating_sub(1) {
            0 => drop(self.statuses.remove(&before.status)),
            left => drop(self.statuses.insert(before.status, left)),
        }
        if let Some(moving) = &before.moving {
            self.moving.remove(&moving.to, id);
        }
    }

    fn update_replica_count(&mut self, namespace: &NamespaceId, change: impl Fn(u64) -> u64) {
        match change(self.replica_counts.get(namespace).copied().unwrap_or_default()) {
            0 => drop(self.replica_counts.remove(namespace)),
            count => drop(self.replica_counts.insert(namespace.clone(), count)),
        }
    }

    /// Returns true if the indexes match the shards.
    pub(super) fn indexes_match(&self) -> bool {
        let mut derived = Self::default();
        for row in self.all.values() {
            derived.add_to_indexes(&row.record);
        }
        derived.owned == self.owned
            && derived.replicated == self.replicated
            && derived.read == self.read
            && derived.with_readers == self.with_readers
            && derived.ranges == self.ranges
            && derived.moving == self.moving
            && derived.unowned == self.unowned
            && derived.disabled == self.disabled
            && derived.statuses == self.statuses
            && derived.replica_counts == self.replica_counts
    }
}

impl MeshState {
    /// Returns a namespace.
    #[must_use]
    pub fn namespace(&self, id: &NamespaceId) -> Option<&Namespace> {
        self.shards.namespaces.get(id).map(|row| &*row.record)
    }

    /// Returns a namespace's peer selector, or `None` if the namespace does not exist.
    #[must_use]
    pub fn selector(&self, namespace: &NamespaceId) -> Option<Selector> {
        Selector::parse(&self.namespace(namespace)?.spec.peers, self.feature_level()).ok()
    }

    /// Returns the namespaces ordered by id, starting after `after`.
    pub fn namespaces_after(&self, after: Option<&NamespaceId>) -> impl Iterator<Item = &Arc<Namespace>> {
        let from = after.map_or(Bound::Unbounded, |id| Bound::Excluded(id.clone()));
        let range = self.shards.namespaces.range((from, Bound::Unbounded));
        range.map(|(_, row)| &row.record)
    }

    /// Returns the number of namespaces.
    #[must_use]
    pub fn namespace_count(&self) -> u64 {
        self.shards.namespaces.len() as u64
    }

    /// Returns a shard.
    #[must_use]
    pub fn shard(&self, id: &ShardId) -> Option<&Shard> {
        self.shards.all.get(id).map(|row| &*row.record)
    }

    /// Returns the shards ordered by namespace and index, starting after `after`.
    pub fn shards_after(&self, after: Option<&ShardId>) -> impl Iterator<Item = &Arc<Shard>> {
        let from = after.map_or(Bound::Unbounded, |id| Bound::Excluded(id.clone()));
        self.shards
            .all
            .range((from, Bound::Unbounded))
            .map(|(_, row)| &row.record)
    }

    /// Returns a namespace's shards, ordered by index.
    pub fn shards_of(&self, namespace: &NamespaceId) -> impl Iterator<Item = &Arc<Shard>> {
        let end = |index| ShardId {
            namespace: namespace.clone(),
            index,
        };
        let range = self.shards.all.range(end(0)..=end(u32::MAX));
        range.map(|(_, row)| &row.record)
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn shard_count(&self) -> u64 {
        self.shards.all.len() as u64
    }

    /// Returns the shards that a peer owns, in order.
    pub fn owned_by(&self, peer: &PeerId) -> impl Iterator<Item = &ShardId> {
        self.shards.owned.shards_of(peer, None)
    }

    /// Returns the shards that a peer owns, in order, starting after `after`.
    pub fn owned_after(&self, peer: &PeerId, after: Option<&ShardId>) -> impl Iterator<Item = &Arc<Shard>> {
        self.shards.owned.shards_of(peer, after).filter_map(|id| self.row(id))
    }

    /// Returns the shards ordered by owner, namespace and index, starting after `after`. Unowned shards come last.
    pub fn shards_by_owner(&self, after: Option<&Shard>) -> impl Iterator<Item = &Arc<Shard>> {
        let start = match after.filter(|shard| shard.owner.is_none()) {
            None => Bound::Unbounded,
            Some(shard) => Bound::Excluded(shard.id.clone()),
        };
        let unowned = self.shards.unowned.range((start, Bound::Unbounded));
        let all = self.shards.owned.all_after(after).chain(unowned);
        all.filter_map(|id| self.row(id))
    }

    fn row(&self, id: &ShardId) -> Option<&Arc<Shard>> {
        self.shards.all.get(id).map(|row| &row.record)
    }

    /// Returns the number of shards in a status.
    #[must_use]
    pub fn shard_count_by_status(&self, status: ShardStatus) -> u64 {
        self.shards.statuses.get(&status).copied().unwrap_or_default()
    }

    /// Returns the shards that a peer holds as a replica, in order.
    pub fn replicas_on(&self, peer: &PeerId) -> impl Iterator<Item = &ShardId> {
        self.shards.replicated.shards_of(peer, None)
    }

    /// Returns the shards of which a peer is a reader, in order.
    pub fn read_by(&self, peer: &PeerId) -> impl Iterator<Item = &ShardId> {
        self.shards.read.shards_of(peer, None)
    }

    /// Returns the shards that have readers, in order.
    pub fn shards_with_readers(&self) -> impl Iterator<Item = &Shard> {
        self.shards.with_readers.iter().filter_map(|id| self.shard(id))
    }

    /// Returns true if a peer owns, holds a replica of, reads or is about to own a shard of the namespace.
    pub(crate) fn is_involved_in(&self, peer: &PeerId, namespace: &NamespaceId) -> bool {
        let shards = &self.shards;
        let roles = [&shards.owned, &shards.replicated, &shards.read, &shards.moving];
        roles.iter().any(|role| role.has_any_in(peer, namespace))
    }

    /// Returns the shards of all other namespaces that a peer owns or holds a replica of.
    pub(in crate::state) fn held_outside<'a>(
        &'a self,
        peer: &'a PeerId,
        namespace: &'a str,
    ) -> impl Iterator<Item = &'a ShardId> {
        let roles = [&self.shards.owned, &self.shards.replicated];
        roles
            .into_iter()
            .flat_map(move |role| role.shards_outside(peer, namespace))
    }

    /// Returns the shards that are moving to a peer, in order.
    pub fn moving_to(&self, peer: &PeerId) -> impl Iterator<Item = &ShardId> {
        self.shards.moving.shards_of(peer, None)
    }

    /// Returns all moving shards, ordered by target peer.
    pub fn moving_shards(&self) -> impl Iterator<Item = &Shard> {
        self.shards.moving.all_after(None).filter_map(|id| self.shard(id))
    }

    /// Returns the shards without an owner, in order.
    pub fn unowned_shards(&self) -> impl Iterator<Item = &ShardId> {
        self.shards.unowned.iter()
    }

    /// Returns the shards of one namespace that have no owner, in order.
    pub fn unowned_in<'a>(&'a self, namespace: &'a NamespaceId) -> impl Iterator<Item = &'a ShardId> {
        let first = ShardId {
            namespace: namespace.clone(),
            index: 0,
        };
        let later = self.shards.unowned.range(first..);
        later.take_while(move |id| id.namespace == *namespace)
    }

    /// Returns the disabled shards, in order.
    pub fn disabled_shards(&self) -> impl Iterator<Item = &Shard> {
        self.shards.disabled.iter().filter_map(|id| self.shard(id))
    }

    /// Returns the namespaces in which a peer owns a shard. It reads one shard of each.
    pub fn owned_namespaces<'a>(&'a self, peer: &'a PeerId) -> impl Iterator<Item = &'a Namespace> {
        let first = self.owned_by(peer).next().map(|id| id.namespace.clone());
        let ids = std::iter::successors(first, |namespace| {
            let end = ShardId {
                namespace: namespace.clone(),
                index: u32::MAX,
            };
            Some(self.shards.owned.shards_of(peer, Some(&end)).next()?.namespace.clone())
        });
        ids.filter_map(|id| self.namespace(&id))
    }

    /// Returns a peer's shards in one namespace.
    pub fn owned_in(&self, peer: &PeerId, namespace: &NamespaceId) -> impl Iterator<Item = &Arc<Shard>> {
        self.shards.owned.within(peer, namespace).filter_map(|id| self.row(id))
    }

    /// Returns the replicated observations of a namespace.
    #[must_use]
    pub fn observations(&self, id: &NamespaceId) -> Option<&Arc<Observations>> {
        self.shards.observations.get(id).map(|row| &row.record)
    }

    /// Returns the latest period in which no leader watched the owners.
    #[must_use]
    pub fn unwatched(&self) -> Option<&Unwatched> {
        self.shards.unwatched.as_ref().map(|row| &*row.record)
    }

    /// Returns a namespace's reports of unsaved changes.
    #[must_use]
    pub fn unsaved(&self, id: &NamespaceId) -> Option<&Unsaved> {
        self.shards.unsaved.get(id).map(|row| &*row.record)
    }

    /// Returns a namespace's under-replicated shards. If there are any, it iterates over all of the namespace's shards.
    pub fn under_replicated(&self, namespace: &Namespace) -> impl Iterator<Item = &Arc<Shard>> {
        let wanted = namespace.spec.replicas;
        let copies = self
            .shards
            .replica_counts
            .get(&namespace.id)
            .copied()
            .unwrap_or_default();
        let short = copies < u64::from(wanted) * u64::from(self.shard_count_of(namespace));
        let shards = short.then(|| self.shards_of(&namespace.id)).into_iter().flatten();
        shards.filter(move |shard| shard.replicas.len() < wanted as usize)
    }

    /// Returns the number of shards without an owner.
    #[must_use]
    pub fn unowned_count(&self) -> u64 {
        self.shards.unowned.len() as u64
    }

    /// Returns the number of shards that a peer owns.
    #[must_use]
    pub fn owned_count(&self, peer: &PeerId) -> u64 {
        self.shards.owned.count(peer)
    }

    /// Returns each owner with its number of shards, in order of id.
    pub(crate) fn owned_counts(&self) -> impl Iterator<Item = (&PeerId, u64)> {
        self.shards.owned.counts()
    }

    /// Returns the number of shards that a peer owns, holds as a replica, reads, or is about to own.
    #[must_use]
    pub fn involved_shard_count(&self, peer: &PeerId) -> u64 {
        self.owned_count(peer) + self.replica_count(peer) + self.read_count(peer) + self.incoming_count(peer)
    }

    /// Returns the number of shards of which a peer is a reader.
    #[must_use]
    pub fn read_count(&self, peer: &PeerId) -> u64 {
        self.shards.read.count(peer)
    }

    /// Returns the number of shards that a peer holds as a replica.
    #[must_use]
    pub fn replica_count(&self, peer: &PeerId) -> u64 {
        self.shards.replicated.count(peer)
    }

    /// Returns the number of shards that are moving to a peer.
    #[must_use]
    pub fn incoming_count(&self, peer: &PeerId) -> u64 {
        self.shards.moving.count(peer)
    }

    /// Returns the current fencing token of a shard.
    #[must_use]
    pub fn token(&self, shard: &Shard) -> FencingToken {
        FencingToken {
            mesh: self.epoch(),
            shard: shard.epoch,
        }
    }

    /// Counts a namespace's shards in a status. It iterates over all of them.
    #[must_use]
    pub fn count_shards_in(&self, namespace: &NamespaceId, status: ShardStatus) -> u64 {
        self.shards_of(namespace).filter(|shard| shard.status == status).count() as u64
    }
}
