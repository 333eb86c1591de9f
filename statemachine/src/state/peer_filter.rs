//! Decides which peers may hold a namespace's shards, by service, dedication and selector.
//! Does not check status or health.

use crate::{
    MeshState, NamespaceId,
    record::{Namespace, NamespaceSpec, Peer},
    selector::Selector,
};

/// The label with which a joined peer dedicates itself to one namespace of its service.
const NAMESPACE_LABEL: &str = "meshkit.namespace";
/// The first feature level at which [`NAMESPACE_LABEL`] has an effect.
pub(super) const DEDICATION_LEVEL: u32 = 5;

impl Peer {
    /// Returns the only namespace that the peer serves, if it joined and names one.
    pub(super) fn dedication(&self) -> Option<&str> {
        self.joined.as_ref().and_then(|_| self.spec.labels.get(NAMESPACE_LABEL))
    }

    /// Returns true if the peer serves only another namespace, in a mesh of this feature level.
    pub(crate) fn is_dedicated_elsewhere(&self, namespace: &NamespaceId, level: u32) -> bool {
        level >= DEDICATION_LEVEL && self.dedication().is_some_and(|own| own != namespace.as_str())
    }
}

/// Filter for the peers that may hold one namespace's shards.
#[derive(Debug)]
pub(crate) struct PeerFilter<'a> {
    namespace: &'a Namespace,
    /// None if the selector is invalid. It then selects no peer.
    selector: Option<Selector>,
    level: u32,
}

impl<'a> PeerFilter<'a> {
    /// Returns the filter that the namespace would have under `spec`.
    pub fn new(mesh: &MeshState, namespace: &'a Namespace, spec: &NamespaceSpec) -> Self {
        let level = mesh.feature_level();
        let selector = Selector::parse(&spec.peers, level).ok();
        Self {
            namespace,
            selector,
            level,
        }
    }

    /// Returns a namespace's filter; none if there is no such namespace, or its selector is invalid.
    pub fn of(mesh: &'a MeshState, id: &NamespaceId) -> Option<Self> {
        Some(Self {
            namespace: mesh.namespace(id)?,
            selector: Some(mesh.selector(id)?),
            level: mesh.feature_level(),
        })
    }

    /// Returns true if the peer may hold the namespace's shards.
    pub fn matches(&self, peer: &Peer) -> bool {
        let selects = |selector: &Selector| selector.matches(&peer.spec.labels);
        self.namespace.allows_service_of(peer)
            && !peer.is_dedicated_elsewhere(&self.namespace.id, self.level)
            && self.selector.as_ref().is_some_and(selects)
    }

    /// Returns the peers that may hold the namespace's shards, in order of id.
    pub fn peers<'m>(&self, mesh: &'m MeshState) -> impl Iterator<Item = &'m Peer> {
        mesh.peers_allowed_in(self.namespace).filter(|peer| self.matches(peer))
    }
}

/// Cache key: namespaces with equal keys select the same peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PeerFilterKey<'a> {
    selector: &'a str,
    admits_registered: bool,
    is_elastic: bool,
    /// None if no peer has joined the service, so that namespaces of registered peers share a key.
    service: Option<&'a str>,
    /// None if no peer is dedicated to the namespace, so that a service's other namespaces share a key.
    namespace: Option<&'a NamespaceId>,
}

impl<'a> PeerFilterKey<'a> {
    pub fn of(mesh: &MeshState, namespace: &'a Namespace) -> Self {
        Self {
            selector: &namespace.spec.peers,
            admits_registered: namespace.service.is_none(),
            is_elastic: namespace.elastic.is_some(),
            service: Some(namespace.service_name()).filter(|service| mesh.joined_count(service) > 0),
            namespace: mesh.has_dedicated_peers(namespace).then_some(&namespace.id),
        }
    }
}
