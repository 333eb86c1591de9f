//! Index of the peers whose shards must move, so that finding those shards scans no other peers.

use imbl::OrdSet;

use super::MeshState;
use crate::{
    Hash, PeerId,
    record::{Shard, ShardId},
};

#[derive(Debug, Default, Clone)]
pub(super) struct Evacuation {
    /// The peers that may keep no shards. After a deploy, most of them are dead and empty.
    departed: OrdSet<PeerId>,
    /// Those of them that still own a shard or hold a replica.
    holding: OrdSet<PeerId>,
}

/// Adds a peer to a set or removes it. A set that is already right is not copied.
fn set_membership(set: &mut OrdSet<PeerId>, id: &PeerId, is_member: bool) {
    match (set.contains(id), is_member) {
        (false, true) => drop(set.insert(id.clone())),
        (true, false) => drop(set.remove(id)),
        (false, false) | (true, true) => {}
    }
}

impl MeshState {
    /// Indexes a peer that was stored or removed.
    pub(super) fn index_evacuation(&mut self, id: &PeerId, must_evacuate: bool) {
        set_membership(&mut self.evacuation.departed, id, must_evacuate);
        let is_holding = must_evacuate && self.holds_shards(id);
        set_membership(&mut self.evacuation.holding, id, is_holding);
    }

    /// Stores or removes a shard through `write`, and indexes its previous and new holders.
    pub(super) fn write_shard(&mut self, id: &ShardId, write: impl FnOnce(&mut Self) -> Option<Hash>) -> Option<Hash> {
        if self.evacuation.departed.is_empty() {
            return write(self);
        }
        let mut holders = self.departed_holders(self.shard(id));
        let hash = write(self);
        holders.extend(self.departed_holders(self.shard(id)));
        for holder in &holders {
            self.index_evacuation(holder, true);
        }
        hash
    }

    fn departed_holders(&self, shard: Option<&Shard>) -> Vec<PeerId> {
        let holders = shard
            .into_iter()
            .flat_map(|shard| shard.owner.iter().chain(&shard.replicas));
        holders
            .filter(|id| self.evacuation.departed.contains(*id))
            .cloned()
            .collect()
    }

    fn holds_shards(&self, id: &PeerId) -> bool {
        self.owned_count(id) > 0 || self.replica_count(id) > 0
    }

    /// Returns true if the index matches the records of peers and shards.
    pub(super) fn evacuation_index_matches(&self) -> bool {
        let peers = self.peers_after(None);
        let departed: Vec<&PeerId> = peers.filter(|peer| peer.must_evacuate()).map(|peer| &peer.id).collect();
        let holding = departed.iter().copied().filter(|id| self.holds_shards(id));
        holding.eq(&self.evacuation.holding) && departed.iter().copied().eq(&self.evacuation.departed)
    }

    /// Returns the peers that own shards or hold replicas, and may not keep them.
    pub fn peers_to_evacuate(&self) -> impl Iterator<Item = &PeerId> {
        self.evacuation.holding.iter()
    }
}
