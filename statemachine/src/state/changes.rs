//! Differences between two states. If one descends from the other, the cost grows with the changes, not with the mesh.

use imbl::{OrdMap, ordmap::DiffItem};

use super::{MeshState, Row};
use crate::{
    PeerId,
    record::{Peer, Shard, ShardId},
};

/// The peers of an earlier state. It keeps no other part of that state in memory.
#[derive(Debug, Default)]
pub(crate) struct PeerRecords(OrdMap<PeerId, Row<Peer>>);

impl PeerRecords {
    /// Takes the peers of `mesh`. Returns those that were added, changed or removed.
    pub fn advance(&mut self, mesh: &MeshState) -> Vec<PeerId> {
        let earlier = std::mem::replace(&mut self.0, mesh.peers.clone());
        let ids = earlier.diff(&mesh.peers).map(|item| match item {
            DiffItem::Add(id, _) | DiffItem::Update { new: (id, _), .. } | DiffItem::Remove(id, _) => id.clone(),
        });
        ids.collect()
    }
}

impl<T> PartialEq for Row<T> {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

impl MeshState {
    /// Returns the shards that differ from `earlier`, each with its record unless it was removed.
    pub(crate) fn shards_changed_since<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = (&'a ShardId, Option<&'a Shard>)> {
        earlier.shards.all.diff(&self.shards.all).map(|item| match item {
            DiffItem::Add(id, row) | DiffItem::Update { new: (id, row), .. } => (id, Some(&*row.record)),
            DiffItem::Remove(id, _) => (id, None),
        })
    }

    /// Returns true if a peer or a namespace differs from `earlier`.
    pub(crate) fn peers_or_namespaces_changed_since(&self, earlier: &Self) -> bool {
        earlier.peers.diff(&self.peers).next().is_some()
            || earlier.shards.namespaces.diff(&self.shards.namespaces).next().is_some()
    }
}
