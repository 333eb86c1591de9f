//! Plans the moves that bring cold neighbours onto one owner, where they can merge.

use std::collections::BTreeMap;

use super::{
    PlanRequest,
    output::{peer_share, to_fixed_point},
    search::ratio,
};
use crate::{
    MeshState, NamespaceId, PeerId, Stamp,
    load::{Loads, PeerLoad},
    rebalance::{Policy, eligibility::Eligibility, resize::ColdPair},
    record::{MoveReason, PlanBody, PlanPurpose, PlannedMove, Shard, ShardId},
};

/// Moves the lighter shard of each pair, or else the heavier one. No move takes a peer out of its band, or further out.
pub fn gather(
    mesh: &MeshState,
    loads: &Loads,
    namespace: &NamespaceId,
    pairs: &[ColdPair],
    request: &PlanRequest,
    now: Stamp,
) -> Option<PlanBody> {
    let (policy, pool) = (
        Policy::of(mesh, mesh.namespace(namespace)?),
        loads.namespace_pool(namespace)?,
    );
    let mut eligibility = Eligibility::new(mesh, PlanPurpose::Load, now);
    let mut projected: BTreeMap<&PeerId, u64> = BTreeMap::new();
    let mut try_move = |shard: &Shard, neighbour: &Shard| {
        let (from, to) = (
            loads.peer(shard.owner.as_ref()?)?,
            loads.peer(neighbour.owner.as_ref()?)?,
        );
        let load = loads.shard(&shard.id);
        let load_of = |peer: &PeerLoad| projected.get(&peer.id).copied().unwrap_or(peer.load);
        let (from_after, to_after) = (load_of(from).saturating_sub(load), load_of(to) + load);
        let (from_percent, to_percent) = (ratio(from_after, 100, from.share), ratio(to_after, 100, to.share));
        let stays_in_band = from_percent + policy.band_percent >= 100 && to_percent < 100 + policy.band_percent;
        let planned = PlannedMove {
            shard: shard.id.clone(),
            epoch: shard.epoch,
            from: from.id.clone(),
            to: to.id.clone(),
            load: to_fixed_point(&loads.pools()[pool], load),
            reason: MoveReason::Gather,
        };
        let accepts = to.pool == Some(pool)
            && to.accepts_shards()
            && !request.avoided.contains_key(&to.id)
            && !request.waiting.contains(&shard.id);
        (accepts && (stays_in_band || to_percent <= from_percent) && eligibility.check(&planned).is_ok()).then(|| {
            projected.extend([(&from.id, from_after), (&to.id, to_after)]);
            planned
        })
    };
    let unchanged = |(index, epoch): (u32, u64)| {
        let namespace = namespace.clone();
        mesh.shard(&ShardId { namespace, index })
            .filter(|shard| shard.epoch == epoch)
    };
    let moves = pairs.iter().filter_map(|[left, right]| {
        let mut pair = [unchanged(*left)?, unchanged(*right)?];
        pair.sort_by_key(|shard| loads.shard(&shard.id));
        let [lighter, heavier] = pair;
        try_move(lighter, heavier).or_else(|| try_move(heavier, lighter))
    });
    let moves = Vec::from_iter(moves.take(policy.plan_moves as usize));
    let peers = loads
        .peers()
        .iter()
        .filter(|peer| peer.pool == Some(pool) && peer.has_share());
    let before = peers.map(|peer| peer_share(&loads.pools()[pool], peer));
    (!moves.is_empty()).then(|| PlanBody::new(before.collect(), moves, Vec::new()))
}
