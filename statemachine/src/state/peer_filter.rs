//! Decides which peers may hold a namespace's shards, by service and selector. Does not check status or health.

use crate::{
    MeshState, NamespaceId,
    record::{Namespace, NamespaceSpec, Peer},
    selector::Selector,
};

/// Filter for the peers that may hold one namespace's shards.
#[derive(Debug)]
pub(crate) struct PeerFilter<'a> {
    namespace: &'a Namespace,
    /// None if the selector is invalid. It then selects no peer.
    selector: Option<Selector>,
}

impl<'a> PeerFilter<'a> {
    /// Returns the filter that the namespace would have under `spec`.
    pub fn new(mesh: &MeshState, namespace: &'a Namespace, spec: &NamespaceSpec) -> Self {
        let selector = Selector::parse(&spec.peers, mesh.feature_level()).ok();
        Self { namespace, selector }
    }

    /// Returns a namespace's filter; none if there is no such namespace, or its selector is invalid.
    pub fn of(mesh: &'a MeshState, id: &NamespaceId) -> Option<Self> {
        Some(Self {
            namespace: mesh.namespace(id)?,
            selector: Some(mesh.selector(id)?),
        })
    }

    /// Returns true if the peer may hold the namespace's shards.
    pub fn matches(&self, peer: &Peer) -> bool {
        let selects = |selector: &Selector| selector.matches(&peer.spec.labels);
        self.namespace.allows_service_of(peer) && self.selector.as_ref().is_some_and(selects)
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
}

impl<'a> PeerFilterKey<'a> {
    pub fn of(mesh: &MeshState, namespace: &'a Namespace) -> Self {
        Self {
            selector: &namespace.spec.peers,
            admits_registered: namespace.service.is_none(),
            is_elastic: namespace.elastic.is_some(),
            service: Some(namespace.service_name()).filter(|service| mesh.joined_count(service) > 0),
        }
    }
}
