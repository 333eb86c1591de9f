//! Groups peers into pools. Two services in one mesh may report load in different units, and cannot relieve each other.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    MeshState, NamespaceId, ServiceId,
    presence::ReplicatedHealth,
    record::{Health, Namespace, NamespaceSpec, Peer, StrategyKind},
    state::{PeerFilter, PeerFilterKey},
};

/// Returns the peers that may own a namespace's shards, whatever their health, as indexes into all peers in order of id.
///
/// These are the peers that the namespace selects. If one in its preferred region can keep shards, only that region counts.
#[must_use]
pub fn eligible_owners(mesh: &MeshState, namespace: &Namespace) -> Vec<usize> {
    eligible_among(mesh, namespace, mesh.peers_after(None).map(|peer| &**peer).enumerate())
}

/// Returns the indexes of those of `peers` that may own a namespace's shards, in order.
fn eligible_among<'a>(
    mesh: &MeshState,
    namespace: &Namespace,
    peers: impl Iterator<Item = (usize, &'a Peer)>,
) -> Vec<usize> {
    let spec = &namespace.spec;
    let holders = PeerFilter::new(mesh, namespace, spec);
    let mut selected: Vec<(usize, &Peer)> = peers.filter(|(_, peer)| holders.matches(peer)).collect();
    if let Some(region) = preferred_region(spec) {
        let stays = |peer: &Peer| peer.health != Health::Dead && !ReplicatedHealth::of(peer).departing;
        if selected
            .iter()
            .any(|(_, peer)| peer.spec.region == region && stays(peer))
        {
            selected.retain(|(_, peer)| peer.spec.region == region);
        }
    }
    let mut indexes: Vec<usize> = selected.into_iter().map(|(index, _)| index).collect();
    indexes.sort_unstable();
    indexes
}

/// Returns the region in which a namespace wants its owners, if any.
pub(crate) fn preferred_region(spec: &NamespaceSpec) -> Option<&str> {
    (spec.strategy == StrategyKind::Locality && !spec.region.is_empty()).then_some(&spec.region)
}

/// The pools of a mesh. Peers are indexes into all peers in order of id.
#[derive(Debug, Default, Clone)]
pub(super) struct Pools {
    pub members: Vec<Vec<usize>>,
    pub of_peer: Vec<Option<usize>>,
    pub of_namespace: Arc<BTreeMap<NamespaceId, usize>>,
}

impl Pools {
    /// Finds the pools by union-find. Evaluates each distinct selector once, for the peers of its own service.
    pub fn of(mesh: &MeshState) -> Self {
        let mut parents = vec![None; mesh.peer_count() as usize];
        let mut by_service: BTreeMap<Option<&str>, Vec<(usize, &Peer)>> = BTreeMap::new();
        for (index, peer) in mesh.peers_after(None).enumerate() {
            let service = peer.service().map(ServiceId::as_str);
            by_service.entry(service).or_default().push((index, &**peer));
        }
        let mut by_selector = BTreeMap::new();
        let mut first_owners = Vec::new();
        for namespace in mesh.namespaces_after(None) {
            let spec = &namespace.spec;
            let known = by_selector.entry((PeerFilterKey::of(mesh, namespace), preferred_region(spec)));
            let first = known.or_insert_with(|| {
                let services = [None, Some(namespace.service_name())];
                let peers = services.iter().filter_map(|service| by_service.get(service)).flatten();
                union_all(&mut parents, &eligible_among(mesh, namespace, peers.copied()))
            });
            first_owners.extend(first.map(|peer| (&namespace.id, peer)));
        }
        let mut by_root: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for peer in 0..parents.len() {
            if parents[peer].is_some() {
                by_root.entry(find_root(&mut parents, peer)).or_default().push(peer);
            }
        }
        let members: Vec<Vec<usize>> = by_root.into_values().collect();
        let mut of_peer = vec![None; parents.len()];
        for (pool, peers) in members.iter().enumerate() {
            for peer in peers {
                of_peer[*peer] = Some(pool);
            }
        }
        let of_namespace = first_owners
            .into_iter()
            .filter_map(|(id, peer)| Some((id.clone(), of_peer[peer]?)));
        Self {
            of_namespace: Arc::new(of_namespace.collect()),
            members,
            of_peer,
        }
    }
}

/// Puts peers into one set, and returns one of its peers. A peer without a parent is in no set.
fn union_all(parents: &mut [Option<usize>], peers: &[usize]) -> Option<usize> {
    let first = find_root(parents, *peers.first()?);
    for peer in peers {
        let other = find_root(parents, *peer);
        parents[other] = Some(first);
    }
    Some(first)
}

fn find_root(parents: &mut [Option<usize>], mut peer: usize) -> usize {
    while let Some(parent) = parents[peer].filter(|parent| *parent != peer) {
        parents[peer] = parents[parent];
        peer = parent;
    }
    peer
}
