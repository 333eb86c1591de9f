//! A compact table of shard owners, updated from the differences between states.
//!
//! A pass over it is plain arithmetic. A pass over a million shard records would take many times as long.

use std::collections::BTreeMap;

use super::{MEAN_SHARD_POINTS, lookup_in_order};
use crate::{
    MeshState, NamespaceId, PeerId, Revision,
    record::{HashRange, Shard, ShardId},
};

/// The owner of a shard that has none, and of an unused number. It is beyond the end of every list of peers.
const NO_OWNER: u32 = u32::MAX;

/// The last time that a peer gained or lost a shard, or that one of its shards changed its range or its readers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LastMove {
    pub revision: Revision,
    pub mesh_ms: u64,
}

/// The changes to one elastic namespace's shards, apart from moves.
#[derive(Debug, Default)]
pub(super) struct Resize {
    pub removed: Vec<Shard>,
    /// The new shards' ranges and numbers, in order of range.
    pub added: Vec<(HashRange, u32)>,
    /// The earlier records of the shards whose number of readers changed, each with the new number.
    pub readers_changed: Vec<(Shard, usize)>,
}

/// The changes that one update found.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// True if a peer, a namespace or the feature level changed.
    pub records: bool,
    /// True if a shard is new or gone, or has another owner or number of readers.
    pub owners: bool,
    /// Namespaces that were deleted, and perhaps created again.
    pub deleted: Vec<NamespaceId>,
    pub resizes: BTreeMap<NamespaceId, Resize>,
    /// The previous index of each peer, or none for a new peer. It is set only if a peer was added or removed.
    previous: Option<Vec<Option<usize>>>,
}

impl Changes {
    /// Records a change of a shard's range or readers. Returns false if it has neither.
    fn record_resize(&mut self, id: &ShardId, before: Option<&Shard>, after: Option<&Shard>) -> bool {
        let outline = |shard: Option<&Shard>| shard.and_then(|shard| Some((shard.range?, shard.readers.len())));
        let (old, new) = (outline(before), outline(after));
        if old == new {
            return false;
        }
        let resize = self.resizes.entry(id.namespace.clone()).or_default();
        match (before.zip(old), new) {
            (Some((before, (old, _))), Some((new, readers))) if old == new => {
                resize.readers_changed.push((before.clone(), readers));
            }
            (before, new) => {
                resize.removed.extend(before.map(|(before, _)| before.clone()));
                resize.added.extend(new.map(|(range, _)| (range, id.index)));
            }
        }
        true
    }

    /// Moves the values of a list with one entry per peer to the peers' new indexes. New peers get the default.
    pub fn renumber<T: Default>(&self, values: &mut Vec<T>) {
        if let Some(previous) = &self.previous {
            let take = |index: &Option<usize>| values.get_mut((*index)?).map(std::mem::take);
            *values = previous.iter().map(take).map(Option::unwrap_or_default).collect();
        }
    }
}

/// The owner of every shard.
#[derive(Debug, Default, Clone)]
pub(super) struct Ownership {
    pub mesh: MeshState,
    /// All peers, in order of id.
    peers: Vec<PeerId>,
    /// One per peer.
    pub last_moves: Vec<LastMove>,
    /// The index of each shard's owner.
    pub owners: BTreeMap<NamespaceId, Vec<u32>>,
    /// For elastic namespaces, the points that each shard has by its width. Their mean is [`MEAN_SHARD_POINTS`].
    pub weights: BTreeMap<NamespaceId, Vec<u64>>,
    /// The number of each peer's elastic shards, and the sum of their weights.
    elastic_sums: Vec<(u64, u64)>,
}

impl Ownership {
    pub fn peer_count(&self) -> usize {
        self.peers.len()
    }

    pub fn is_owner(&self, peer: usize, shard: &ShardId) -> bool {
        let owner = self
            .owners
            .get(&shard.namespace)
            .and_then(|owners| owners.get(shard.index as usize));
        owner.is_some_and(|owner| *owner as usize == peer)
    }

    /// Returns the points that a shard has without load reports.
    pub fn weight(&self, shard: &ShardId) -> u64 {
        let weights = self.weights.get(&shard.namespace);
        weights.map_or(MEAN_SHARD_POINTS, |weights| weights[shard.index as usize])
    }

    /// Returns the number of fixed shards among a peer's `shards`, and the weight of all its shards.
    pub fn fixed_count_and_weight(&self, peer: usize, shards: u64) -> (u64, u64) {
        let (elastic, weight) = self.elastic_sums.get(peer).copied().unwrap_or_default();
        let fixed = shards.saturating_sub(elastic);
        (fixed, fixed * MEAN_SHARD_POINTS + weight)
    }

    pub fn update(&mut self, mesh: &MeshState) -> Changes {
        let earlier = std::mem::replace(&mut self.mesh, mesh.clone());
        let mut changes = Changes {
            records: mesh.peers_or_namespaces_changed_since(&earlier)
                || mesh.feature_level() != earlier.feature_level(),
            ..Changes::default()
        };
        if changes.records {
            changes.previous = self.renumber_peers(mesh);
            changes.renumber(&mut self.last_moves);
        }
        let created = |mesh: &MeshState, id: &NamespaceId| mesh.namespace(id).map(|namespace| namespace.meta.created);
        for (id, shard) in mesh.shards_changed_since(&earlier) {
            let is_resized = changes.record_resize(id, earlier.shard(id), shard);
            let owner = shard.and_then(|shard| shard.owner.as_ref());
            let owner = owner.map_or(NO_OWNER, |owner| index_of(&self.peers, owner));
            let owners = self.owners.entry(id.namespace.clone()).or_default();
            let index = id.index as usize;
            changes.owners |= index >= owners.len();
            owners.resize(owners.len().max(index + 1), NO_OWNER);
            let previous = std::mem::replace(&mut owners[index], owner);
            if previous == owner && !is_resized {
                continue;
            }
            changes.owners = true;
            for peer in [previous, owner] {
                if let Some(last) = self.last_moves.get_mut(peer as usize) {
                    *last = (*last).max(moved_at(shard, &earlier, mesh));
                }
            }
        }
        if changes.records {
            let ids = earlier.namespaces_after(None).map(|namespace| &namespace.id);
            changes.deleted = ids
                .filter(|id| created(&earlier, id) != created(mesh, id))
                .cloned()
                .collect();
            self.owners.retain(|id, _| mesh.namespace(id).is_some());
        }
        for resize in changes.resizes.values_mut() {
            resize.added.sort_unstable();
        }
        if changes.records || changes.owners {
            self.update_weights(&changes);
        }
        changes
    }

    fn update_weights(&mut self, changes: &Changes) {
        for id in &changes.deleted {
            self.weights.remove(id);
        }
        for id in changes.resizes.keys().chain(&changes.deleted) {
            let namespace = self.mesh.namespace(id).filter(|namespace| namespace.elastic.is_some());
            let Some((namespace, owners)) = namespace.zip(self.owners.get(id)) else {
                continue;
            };
            let total = u128::from(self.mesh.shard_count_of(namespace)) * u128::from(MEAN_SHARD_POINTS);
            let mut weights = vec![0; owners.len()];
            for shard in self.mesh.shards_of(id) {
                let width = shard.range.map_or(0, HashRange::width);
                weights[shard.id.index as usize] = (((width * total) >> 64) as u64).max(1);
            }
            self.weights.insert(id.clone(), weights);
        }
        self.elastic_sums.clear();
        for (id, weights) in &self.weights {
            self.elastic_sums.resize(self.peers.len(), (0, 0));
            for (owner, weight) in self.owners[id].iter().zip(weights) {
                if let Some((count, sum)) = self.elastic_sums.get_mut(*owner as usize) {
                    (*count, *sum) = (*count + 1, *sum + weight);
                }
            }
        }
    }

    /// Returns the previous index of each peer, unless the peers are the same.
    fn renumber_peers(&mut self, mesh: &MeshState) -> Option<Vec<Option<usize>>> {
        let ids = || mesh.peers_after(None).map(|peer| &peer.id);
        if self.peers.len() as u64 == mesh.peer_count() && ids().eq(&self.peers) {
            return None;
        }
        let previous: Vec<Option<usize>> = ids().map(lookup_in_order(self.peers.iter().zip(0_usize..))).collect();
        let mut renumbered = vec![NO_OWNER; self.peers.len()];
        for (previous, index) in previous.iter().zip(0..) {
            if let Some(previous) = previous {
                renumbered[*previous] = index;
            }
        }
        for owner in self.owners.values_mut().flatten() {
            *owner = renumbered.get(*owner as usize).copied().unwrap_or(NO_OWNER);
        }
        self.peers = ids().cloned().collect();
        Some(previous)
    }
}

fn index_of(peers: &[PeerId], id: &PeerId) -> u32 {
    peers.binary_search(id).map_or(NO_OWNER, |index| index as u32)
}

/// Dates a change between two states. Records carry only wall time, so the two states' mesh times bound the result.
fn moved_at(shard: Option<&Shard>, earlier: &MeshState, mesh: &MeshState) -> LastMove {
    let stamp = mesh.stamp();
    let age_ms = shard.map_or(0, |shard| stamp.wall_ms.saturating_sub(shard.meta.changed_wall_ms));
    LastMove {
        revision: shard.map_or(mesh.position(), |shard| shard.meta.changed).revision,
        mesh_ms: stamp
            .mesh_time_ms
            .saturating_sub(age_ms)
            .max(earlier.stamp().mesh_time_ms),
    }
}
