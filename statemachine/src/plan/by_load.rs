//! Layouts of whole namespaces that respect the peers' reports. Without reports they equal the strategy's own.

use std::{cmp::Reverse, collections::BTreeSet};

use super::{
    shards::{Layout, LayoutGoal, PlacementPeers, compute_layout, compute_layout_while, has_serving_owner},
    targets::{LoadProjection, Readiness, Targets},
};
use crate::{
    MeshState, PeerId,
    load::Loads,
    record::{Namespace, NamespaceSpec, Shard, ShardStatus, StrategyKind},
};

/// Returns the members with busy, unfit and stopping peers marked as accepting no shards.
pub(super) fn close_unready_peers(members: PlacementPeers, loads: &Loads) -> PlacementPeers {
    members.accepting_only(|peer| Readiness::of(loads, peer).accepts_shards())
}

/// Sorts shards by descending load, so that the light ones, placed last, fill the remaining gaps.
pub(super) fn sort_heaviest_first(shards: &mut [&Shard], loads: &Loads) {
    shards.sort_by_cached_key(|shard| Reverse(loads.shard(&shard.id)));
}

/// Places a namespace that is being created. Its shards have no load yet, so the strategy spreads them by count.
#[must_use]
pub fn first_layout(mesh: &MeshState, namespace: &Namespace, loads: &Loads) -> Layout {
    let spec = &namespace.spec;
    let all = PlacementPeers::of(mesh, namespace).close_to_new_shards(&mesh.peers_queued_for_drain());
    let ready = close_unready_peers(all.clone(), loads);
    let has_room = |peer: &PeerId| loads.peer(peer).is_none_or(|peer| !peer.overloaded);
    let with_room = ready.clone().accepting_only(has_room);
    // A whole namespace on a minority of the peers would overload those instead.
    let members = if with_room.possible_owners(spec) * 2 > ready.possible_owners(spec) {
        with_room
    } else if ready.possible_owners(spec) > 0 {
        ready
    } else {
        all.accepting_only(|peer| Readiness::of(loads, peer) != Readiness::Stopping)
    };
    let members = close_fuller_peers(mesh, namespace, members);
    compute_layout(mesh, &namespace.id, spec, members, LayoutGoal::Repair)
}

/// Leaves only the emptiest peers open, if a service has more peers than the namespace has shards and copies.
fn close_fuller_peers(mesh: &MeshState, namespace: &Namespace, members: PlacementPeers) -> PlacementPeers {
    let spec = &namespace.spec;
    if spec.strategy == StrategyKind::Locality || mesh.joined_count(namespace.service_name()) == 0 {
        return members;
    }
    let open = members
        .ids
        .iter()
        .zip(&members.members)
        .filter(|(_, member)| member.accepts_shards);
    let fullness = |id: &PeerId, weight: u32| (mesh.owned_count(id) << 20) / u64::from(weight.max(1));
    let mut open: Vec<_> = open
        .map(|(id, member)| (fullness(id, member.weight), id.clone()))
        .collect();
    open.sort_unstable();
    let needed = namespace.first_shard_count().max(spec.replicas + 1) as usize;
    let fuller: BTreeSet<&PeerId> = open.iter().skip(needed).map(|(_, id)| id).collect();
    members.close_to_new_shards(&fuller)
}

/// Places a namespace's shards under `spec`, and adds the moves to `projection`. Returns `None` once no longer `wanted`.
///
/// The strategy proposes the moves. If peers report load, a shard that has to move goes to the emptiest peer,
/// and any other move must even out load. A shard in its cooldown moves only if it has to.
pub(super) fn next_layout(
    wanted: &dyn Fn() -> bool,
    mesh: &MeshState,
    namespace: &Namespace,
    spec: &NamespaceSpec,
    members: PlacementPeers,
    purpose: LayoutGoal,
    projection: &mut LoadProjection<'_>,
) -> Option<Layout> {
    let (id, loads) = (&namespace.id, projection.loads());
    let ready = close_unready_peers(members.clone(), loads);
    // A member that accepts no shards also keeps all of its own. That suits a repair, but a reshape may relieve a busy
    // peer.
    let proposing = match purpose {
        LayoutGoal::Repair => &ready,
        LayoutGoal::Balance => &members,
    };
    let proposed = compute_layout_while(wanted, mesh, id, spec, proposing.clone(), purpose)?;
    let mut targets = Targets::new(mesh, id, spec, &members, projection);
    let mut owners = proposed.map.owners.clone();
    let movable = mesh
        .shards_of(id)
        .take(owners.len())
        .map(|shard| &**shard)
        .filter(|shard| shard.status == ShardStatus::Active);
    let moves =
        |shard: &&Shard| shard.owner.is_none() || proposed.owner(shard.id.index as usize) != shard.owner.as_ref();
    let mut moving: Vec<&Shard> = movable.filter(moves).collect();
    sort_heaviest_first(&mut moving, loads);
    moving.sort_by_cached_key(|shard| targets.lasting_owner(shard).is_some());
    for shard in moving {
        wanted().then_some(())?;
        let Some(owner) = owners.get_mut(shard.id.index as usize) else {
            continue;
        };
        let (from, proposal) = (
            targets.lasting_owner(shard),
            owner.filter(|to| targets.accepts_shards(*to)),
        );
        let to = match from {
            Some(_) if is_in_cooldown(mesh, namespace, shard) => None,
            Some(from) => proposal.filter(|to| !targets.has_load_reports || targets.evens_out(shard, from, *to)),
            None => proposal
                .filter(|_| !targets.has_load_reports)
                .or_else(|| targets.choose(shard, has_serving_owner(mesh, shard)))
                .or(*owner),
        };
        if let Some(to) = to {
            targets.add_move(shard, to);
        }
        *owner = to.or(from);
    }
    if owners == proposed.map.owners && proposed.members == ready {
        return Some(proposed);
    }
    Layout::with_owners(wanted, mesh, id, spec, ready, &owners)
}

/// Returns true if the rebalancer moved the shard less than its cooldown ago.
fn is_in_cooldown(mesh: &MeshState, namespace: &Namespace, shard: &Shard) -> bool {
    let rested_ms = shard
        .balanced_ms
        .map(|moved_ms| mesh.stamp().mesh_time_ms.saturating_sub(moved_ms));
    rested_ms.is_some_and(|rested_ms| rested_ms < namespace.rebalance.shard_rest_ms)
}
