//! Spreads a shard's holders over zones again, after an outage of a zone has crowded them into the others.

use std::collections::BTreeSet;

use super::{
    by_load::close_unready_peers,
    shards::{LayoutGoal, PlacementPeers, PlacementStatus, compute_layout, placement_status},
};
use crate::{
    MeshState, PeerId,
    load::Loads,
    record::{Namespace, NamespacePhase, Peer, PeerStatus, Shard, ShardId, ShardStatus, StrategyKind},
    state::PeerFilter,
};

/// A zone gets copies once one of its peers has been healthy for this long. Otherwise the first to return would get all.
const SETTLE_MS: u64 = 10_000;

/// A region, and a zone in it.
type Zone<'a> = (&'a str, &'a str);

fn zone_of(peer: &Peer) -> Zone<'_> {
    (&peer.spec.region, &peer.spec.zone)
}

fn zones_of<'a>(mesh: &'a MeshState, holders: impl Iterator<Item = &'a PeerId>) -> BTreeSet<Zone<'a>> {
    holders.filter_map(|id| mesh.peer(id)).map(zone_of).collect()
}

fn spread_namespaces(mesh: &MeshState) -> impl Iterator<Item = &Namespace> {
    mesh.namespaces_after(None).map(|one| &**one).filter(|namespace| {
        let spec = &namespace.spec;
        namespace.phase == NamespacePhase::Active && spec.strategy == StrategyKind::Locality && spec.replicas > 0
    })
}

/// Returns the shards with two holders in one zone, and none in another zone that has a peer which passes the test.
fn crowded_in<'a>(
    mesh: &'a MeshState,
    namespace: &'a Namespace,
    test: impl Fn(&Peer) -> bool,
) -> impl Iterator<Item = &'a Shard> {
    let holders = PeerFilter::new(mesh, namespace, &namespace.spec);
    let zones: BTreeSet<Zone<'_>> = holders.peers(mesh).filter(|peer| test(peer)).map(zone_of).collect();
    let shards = (zones.len() > 1).then(|| mesh.shards_of(&namespace.id));
    shards.into_iter().flatten().map(|shard| &**shard).filter(move |shard| {
        let used = zones_of(mesh, shard.owner.iter().chain(&shard.replicas));
        shard.status == ShardStatus::Active && used.len() <= shard.replicas.len() && !zones.is_subset(&used)
    })
}

/// Returns the shards whose holders are in fewer zones than they could be, if all active peers were alive.
pub fn crowded_shards(mesh: &MeshState) -> impl Iterator<Item = &Shard> {
    let is_active = |peer: &Peer| peer.status == PeerStatus::Active;
    spread_namespaces(mesh).flat_map(move |namespace| crowded_in(mesh, namespace, is_active))
}

/// Returns replica changes that each put a shard into more zones: the shard, its version, and its new replicas.
///
/// It reads every shard of the namespaces that spread over zones, so call it only now and then.
#[must_use]
pub fn spread(mesh: &MeshState, loads: &Loads, now_ms: u64) -> Vec<(ShardId, u64, Vec<PeerId>)> {
    let is_settled = |peer: &Peer| {
        placement_status(peer) == PlacementStatus::AcceptsShards && peer.health_since_ms + SETTLE_MS <= now_ms
    };
    let mut changes = Vec::new();
    for namespace in spread_namespaces(mesh) {
        let mut layout = None;
        for shard in crowded_in(mesh, namespace, is_settled) {
            let layout = layout.get_or_insert_with(|| {
                let members = PlacementPeers::of(mesh, namespace).close_to_new_shards(&mesh.peers_queued_for_drain());
                let members = close_unready_peers(members, loads);
                compute_layout(mesh, &namespace.id, &namespace.spec, members, LayoutGoal::Repair)
            });
            let copies: Vec<PeerId> = layout.replicas(shard.id.index as usize).cloned().collect();
            let zones = |copies: &[PeerId]| zones_of(mesh, shard.owner.iter().chain(copies)).len();
            if layout.owner(shard.id.index as usize) == shard.owner.as_ref() && zones(&copies) > zones(&shard.replicas)
            {
                changes.push((shard.id.clone(), shard.meta.version, copies));
            }
        }
    }
    changes
}
