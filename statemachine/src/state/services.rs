//! Index of joined peers by service, so that joining, placing and forgetting scan no other service.

use std::{collections::BTreeMap, sync::Arc};

use imbl::{OrdMap, OrdSet};

use super::{MeshState, Row, peer_filter::DEDICATION_LEVEL};
use crate::{
    Hash, PeerId, ServiceId,
    record::{Health, Namespace, NamespacePhase, Peer, PeerStatus, ShardId},
};

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Services {
    all: OrdMap<ServiceId, Service>,
    /// The number of joined peers of all services.
    joined: u64,
    /// The number of peers that have sent a heartbeat, registered ones included.
    heard: u64,
    /// Peers with inherited shards that are not fenced yet.
    unfenced: OrdSet<PeerId>,
    /// Crashed peers that keep their shards for a successor, by the mesh time at which that ends.
    restart_waits: OrdSet<(u64, PeerId)>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Service {
    peers: OrdMap<PeerId, Arc<Peer>>,
    suspects: u64,
    /// Ordered by the mesh time of death.
    dead: OrdSet<(u64, PeerId)>,
    /// The peers that serve only one namespace, by that namespace.
    dedicated: OrdMap<String, OrdSet<PeerId>>,
}

impl Services {
    fn add(&mut self, peer: &Arc<Peer>) {
        self.heard += u64::from(peer.health != Health::Unknown);
        let Some(joined) = &peer.joined else { return };
        let service = self.all.entry(joined.service.clone()).or_default();
        self.joined += 1;
        service.peers.insert(peer.id.clone(), Arc::clone(peer));
        service.suspects += u64::from(peer.health == Health::Suspect);
        if peer.health == Health::Dead {
            service.dead.insert((peer.health_since_ms, peer.id.clone()));
        }
        if let Some(namespace) = peer.dedication() {
            let peers = service.dedicated.entry(namespace.to_owned()).or_default();
            peers.insert(peer.id.clone());
        }
        if joined.fenced_through.is_some() {
            self.unfenced.insert(peer.id.clone());
        }
        if let Some(until_ms) = joined.recovery.keep_until_ms {
            self.restart_waits.insert((until_ms, peer.id.clone()));
        }
    }

    fn remove(&mut self, peer: &Peer) {
        self.heard -= u64::from(peer.health != Health::Unknown);
        let Some(id) = peer.service() else { return };
        let Some(service) = self.all.get_mut(id) else { return };
        self.joined -= 1;
        service.peers.remove(&peer.id);
        service.suspects -= u64::from(peer.health == Health::Suspect);
        service.dead.remove(&(peer.health_since_ms, peer.id.clone()));
        if let Some(namespace) = peer.dedication()
            && let Some(peers) = service.dedicated.get_mut(namespace)
        {
            peers.remove(&peer.id);
            if peers.is_empty() {
                service.dedicated.remove(namespace);
            }
        }
        if service.peers.is_empty() {
            self.all.remove(id);
        }
        self.unfenced.remove(&peer.id);
        if let Some(until_ms) = peer.recovery().keep_until_ms {
            self.restart_waits.remove(&(until_ms, peer.id.clone()));
        }
    }
}

impl MeshState {
    /// Stores a peer. Returns the hash of the row that it replaces.
    pub(super) fn insert_peer(&mut self, row: Row<Peer>) -> Option<Hash> {
        let peer = row.record.clone();
        let before = self.peers.insert(peer.id.clone(), row);
        if let Some(before) = &before {
            self.services.remove(&before.record);
        }
        self.services.add(&peer);
        self.index_evacuation(&peer.id, peer.must_evacuate());
        before.map(|row| row.hash)
    }

    /// Removes a peer. Returns the hash of its row.
    pub(super) fn remove_peer(&mut self, id: &str) -> Option<Hash> {
        let row = self.peers.remove(id)?;
        self.services.remove(&row.record);
        self.index_evacuation(&row.record.id, false);
        Some(row.hash)
    }

    /// Returns true if the index matches the peers' records.
    pub(super) fn services_index_matches(&self) -> bool {
        let mut derived = Services::default();
        self.peers_after(None).for_each(|peer| derived.add(peer));
        derived == self.services
    }

    /// Returns true if a namespace belongs to the service and is not being deleted.
    #[must_use]
    pub fn has_service(&self, service: &ServiceId) -> bool {
        self.has_namespace_of(service, |namespace| namespace.phase != NamespacePhase::Deleting)
    }

    /// Returns true if a namespace of the service passes a test.
    pub(crate) fn has_namespace_of(&self, service: &ServiceId, test: impl Fn(&Namespace) -> bool) -> bool {
        let namespaces = &self.shards.namespaces;
        // Most services are named after a namespace, which saves the scan.
        let mut candidates = namespaces.get(service.as_str()).into_iter().chain(namespaces.values());
        candidates.any(|row| row.record.service_name() == service.as_str() && test(&row.record))
    }

    /// Returns the number of peers that joined a service, dead ones included.
    #[must_use]
    pub fn joined_count(&self, service: &str) -> u64 {
        self.services
            .all
            .get(service)
            .map_or(0, |service| service.peers.len() as u64)
    }

    /// Returns true if any peer has joined or has sent a heartbeat.
    #[must_use]
    pub fn uses_heartbeats(&self) -> bool {
        self.services.heard + self.services.joined > 0
    }

    /// Returns the peers that joined a service, in order of id.
    pub fn peers_of<'a>(&'a self, service: &str) -> impl Iterator<Item = &'a Peer> + use<'a> {
        let service = self.services.all.get(service).into_iter();
        service.flat_map(|service| service.peers.values().map(|peer| &**peer))
    }

    /// Returns true if no peer of a service runs, and the last one left cleanly.
    #[must_use]
    pub fn is_service_stopped(&self, service: &str) -> bool {
        self.stopped_wall_ms(service).is_some()
    }

    /// Returns the time at which the last peer of a stopped service left.
    #[must_use]
    pub fn stopped_wall_ms(&self, service: &str) -> Option<u64> {
        let last = self.last_peer(service).filter(|peer| peer.is_stopped())?;
        Some(last.meta.changed_wall_ms)
    }

    /// Returns the join of a service's oldest process, or of its last one if none runs. `None` if the service is stopped.
    #[must_use]
    pub fn running_since_wall_ms(&self, service: &str) -> Option<u64> {
        let joined_ms = |peer: &Peer| peer.joined.as_ref().map(|joined| joined.at.wall_ms);
        match self.last_peer(service) {
            Some(last) => joined_ms(last).filter(|_| !last.is_stopped()),
            None => self
                .peers_of(service)
                .filter(|peer| peer.health != Health::Dead)
                .filter_map(joined_ms)
                .min(),
        }
    }

    /// Returns the peer that ended last, if all peers of the service are dead.
    fn last_peer(&self, service: &str) -> Option<&Peer> {
        let Service { peers, dead, .. } = self.services.all.get(service)?;
        self.peer(&dead.get_max().filter(|_| dead.len() == peers.len())?.1)
    }

    /// Returns, in order of id, the peers that [`Namespace::allows_service_of`] accepts.
    pub fn peers_allowed_in<'a>(&'a self, namespace: &Namespace) -> impl Iterator<Item = &'a Peer> {
        // Registered peers have no index, so that their writes stay cheap.
        let has_registered = namespace.service.is_none() && self.peer_count() > self.services.joined;
        let all = has_registered.then(|| self.peers_after(None)).into_iter().flatten();
        let service = self
            .services
            .all
            .get(namespace.service_name())
            .filter(|_| !has_registered);
        let joined = service.into_iter().flat_map(|service| service.peers.values());
        let joined = joined.filter(|peer| namespace.elastic.is_none() || peer.accepts_ranges());
        all.filter(|peer| namespace.allows_service_of(peer))
            .chain(joined)
            .map(|peer| &**peer)
    }

    /// Returns the dedicated peers of a namespace's service, by the namespace that they serve.
    fn dedicated_peers(&self, namespace: &Namespace) -> Option<&OrdMap<String, OrdSet<PeerId>>> {
        let service = self.services.all.get(namespace.service_name())?;
        (self.feature_level() >= DEDICATION_LEVEL).then_some(&service.dedicated)
    }

    /// Returns true if a peer serves only this namespace.
    pub(super) fn has_dedicated_peers(&self, namespace: &Namespace) -> bool {
        self.dedicated_peers(namespace)
            .is_some_and(|peers| peers.contains_key(namespace.id.as_str()))
    }

    /// Returns the shards whose owner or replica is dedicated to another namespace. May contain duplicates.
    ///
    /// The peer inherited them with its name, or got them at an earlier feature level. The search skips a service whose
    /// peers are dedicated to its only namespace.
    pub(crate) fn misplaced_shards(&self) -> impl Iterator<Item = &ShardId> {
        let mixed = self.namespaces_after(None).filter_map(|namespace| {
            let peers = self.dedicated_peers(namespace)?;
            let has_others = peers.len() > usize::from(peers.contains_key(namespace.id.as_str()));
            has_others.then(|| (namespace.service_name(), peers))
        });
        let groups = mixed.collect::<BTreeMap<_, _>>().into_values().flatten();
        groups.flat_map(move |(own, peers)| peers.iter().flat_map(move |peer| self.held_outside(peer, own)))
    }

    /// Returns the peers of each service that has a suspect peer.
    pub(crate) fn services_with_suspects(&self) -> impl Iterator<Item = impl Iterator<Item = &Peer>> {
        let services = self.services.all.values().filter(|service| service.suspects > 0);
        services.map(|service| service.peers.values().map(|peer| &**peer))
    }

    /// Returns the peers that wait for [`crate::FenceShards`].
    pub fn peers_to_fence(&self) -> impl Iterator<Item = &PeerId> {
        self.services.unfenced.iter()
    }

    /// Returns the crashed peers that keep their shards, each after the mesh time at which that ends. The soonest is first.
    pub fn restart_waits(&self) -> impl Iterator<Item = &(u64, PeerId)> {
        self.services.restart_waits.iter()
    }

    /// Returns the dead peers of a service, each after the mesh time of its death. The longest dead is first.
    pub(crate) fn dead_peers(&self, service: &str) -> impl Iterator<Item = &(u64, PeerId)> + use<'_> {
        self.services
            .all
            .get(service)
            .into_iter()
            .flat_map(|service| &service.dead)
    }

    /// Returns the peers that [`crate::ForgetPeers`] removes at this mesh time.
    pub fn peers_to_forget(&self, now_ms: u64) -> impl Iterator<Item = &Peer> {
        let before_ms = now_ms
            .saturating_add(1)
            .saturating_sub(self.settings().join_forget_after_ms);
        self.services
            .all
            .keys()
            .flat_map(move |service| self.removable_peers(service, before_ms))
    }

    /// Returns a service's peers that died before a mesh time and hold nothing, the longest dead first.
    pub(crate) fn removable_peers(&self, service: &ServiceId, before_ms: u64) -> impl Iterator<Item = &Peer> {
        self.dead_peers(service.as_str())
            .take_while(move |(since_ms, _)| *since_ms < before_ms)
            .filter_map(|(_, id)| self.peer(id))
            // A running drain would lose its target.
            .filter(|peer| peer.status != PeerStatus::Draining && self.involved_shard_count(&peer.id) == 0)
    }
}
