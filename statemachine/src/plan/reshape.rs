//! Plans the placement of a namespace's shards under a new strategy, selector or replica count, and computes the
//! remaining moves.

use super::{
    by_load::{close_unready_peers, next_layout},
    shards::{Layout, LayoutGoal, PlacementPeers, PlacementStatus, compute_layout, may_keep_shards, placement_status},
    targets::LoadProjection,
};
use crate::{
    MeshState, PeerId,
    load::Loads,
    record::{Health, MoveCause, Namespace, NamespaceSpec, PeerStatus, ReshapeTarget, Shard, ShardId, ShardStatus},
};

/// Computes the placement of a namespace's shards under a new spec.
///
/// It places as many shards as `spec` has; apply rejects a changed shard count. Returns `None` if `wanted` turns false
/// during the computation.
#[must_use]
pub fn target(
    mesh: &MeshState,
    namespace: &Namespace,
    spec: &NamespaceSpec,
    loads: &Loads,
    wanted: &dyn Fn() -> bool,
) -> Option<ReshapeTarget> {
    let members = PlacementPeers::for_spec(mesh, namespace, spec);
    let mut projection = LoadProjection::new(mesh, loads);
    let placed = next_layout(
        wanted,
        mesh,
        namespace,
        spec,
        members,
        LayoutGoal::Balance,
        &mut projection,
    )?;
    let owners = placed.map.owners.iter().map(|owner| {
        let index = owner.and_then(|index| u16::try_from(index).ok());
        index.unwrap_or(ReshapeTarget::NO_OWNER)
    });
    Some(ReshapeTarget {
        before: namespace.spec.clone(),
        owners: owners.collect(),
        peers: placed.members.ids,
    })
}

/// The number of shards that a target placement moves.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct MoveCounts {
    /// All moved shards.
    pub all: u32,
    /// Moved shards whose owner could have kept them.
    pub avoidable: u32,
}

impl MoveCounts {
    /// Returns the share of `shards` that moves avoidably, in tenths of a percent, rounded up.
    #[must_use]
    pub fn avoidable_permille(self, shards: u32) -> u32 {
        let permille = (u64::from(self.avoidable) * 1_000).div_ceil(u64::from(shards.max(1)));
        u32::try_from(permille).unwrap_or(u32::MAX)
    }
}

/// Counts the shards that a target placement would move from their current owners.
#[must_use]
pub fn count_moves(mesh: &MeshState, namespace: &Namespace, target: &ReshapeTarget) -> MoveCounts {
    let mut moved = MoveCounts::default();
    for shard in mesh.shards_of(&namespace.id) {
        if move_target(mesh, shard, target).is_some() {
            moved.all += 1;
            moved.avoidable += u32::from(owner_stays(mesh, shard));
        }
    }
    moved
}

fn owner_stays(mesh: &MeshState, shard: &Shard) -> bool {
    shard.owner.as_ref().is_some_and(|owner| may_keep_shards(mesh, owner))
}

/// Returns the peer that a shard should move to now, or `None` if it is in place or cannot move.
fn move_target<'a>(mesh: &MeshState, shard: &Shard, target: &'a ReshapeTarget) -> Option<&'a PeerId> {
    planned_owner(shard, target).filter(|to| {
        // An older process may have taken the name over since the reshape was planned.
        let peer = mesh
            .peer(to)
            .filter(|peer| shard.range.is_none() || peer.accepts_ranges());
        peer.is_some_and(|peer| placement_status(peer) == PlacementStatus::AcceptsShards)
    })
}

/// Returns the target owner of an active shard that is not in place, even if that peer accepts no shards.
fn planned_owner<'a>(shard: &Shard, target: &'a ReshapeTarget) -> Option<&'a PeerId> {
    let to = target.owner(shard.id.index)?;
    (shard.status == ShardStatus::Active && shard.owner.as_ref() != Some(to)).then_some(to)
}

/// Returns true if an active peer is suspect, so that it is not yet known if it will accept shards.
fn is_in_doubt(mesh: &MeshState, peer: &PeerId) -> bool {
    mesh.peer(peer)
        .is_some_and(|peer| (peer.status, peer.health) == (PeerStatus::Active, Health::Suspect))
}

/// The remaining work of a reshape.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct RemainingWork {
    /// Moves that can begin: the shard, its epoch, the target and the cause.
    pub begin: Vec<(ShardId, u64, PeerId, MoveCause)>,
    /// Number of shards that are moving, for any cause.
    pub moving: u32,
    /// Number of shards whose target peer is suspect.
    pub in_doubt: u32,
}

impl RemainingWork {
    /// Returns the number of shards that are not in place.
    #[must_use]
    pub fn len(&self) -> u32 {
        u32::try_from(self.begin.len())
            .unwrap_or(u32::MAX)
            .saturating_add(self.moving)
            .saturating_add(self.in_doubt)
    }

    /// Returns true if no work remains.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Computes the remaining owner changes. A shard stays where it is if it has been paused or disabled, or if its target
/// no longer accepts shards.
#[must_use]
pub fn remaining_work(mesh: &MeshState, namespace: &Namespace, target: &ReshapeTarget) -> RemainingWork {
    let mut remaining = RemainingWork::default();
    for shard in mesh.shards_of(&namespace.id) {
        remaining.moving += u32::from(shard.moving.is_some());
        if let Some(to) = move_target(mesh, shard, target) {
            remaining
                .begin
                .push((shard.id.clone(), shard.epoch, to.clone(), MoveCause::Placed));
        } else if planned_owner(shard, target).is_some_and(|to| is_in_doubt(mesh, to)) {
            remaining.in_doubt += 1;
        }
    }
    remaining
}

/// Returns the replica changes to make once the owners are in place: the shard, its version, and its new replicas.
/// Shards that wait for a new owner are skipped, because the layout would promote one of their replicas and so remove
/// it.
#[must_use]
pub fn replica_changes(mesh: &MeshState, namespace: &Namespace, loads: &Loads) -> Vec<(ShardId, u64, Vec<PeerId>)> {
    let members = close_unready_peers(PlacementPeers::of(mesh, namespace), loads);
    let placed: Layout = compute_layout(mesh, &namespace.id, &namespace.spec, members, LayoutGoal::Repair);
    let mut changed = Vec::new();
    for shard in mesh.shards_of(&namespace.id) {
        let copies: Vec<PeerId> = placed.replicas(shard.id.index as usize).cloned().collect();
        if shard.status == ShardStatus::Active && owner_stays(mesh, shard) && copies != shard.replicas {
            changed.push((shard.id.clone(), shard.meta.version, copies));
        }
    }
    changed
}
