//! The leases that namespaces declare. `presence/leases.rs` explains how a leader grants them.

use super::MeshState;
use crate::{
    Revision,
    record::{Namespace, Peer},
};

impl MeshState {
    /// Returns the namespaces whose shards a service's peers may hold. It scans all namespaces.
    pub fn namespaces_of_service<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Namespace> {
        let all = self.namespaces_after(None).map(|namespace| &**namespace);
        all.filter(move |namespace| namespace.service_name() == service)
    }

    /// Returns a namespace's lease, in ms.
    #[must_use]
    pub fn lease_ms_of(&self, namespace: &Namespace) -> u64 {
        namespace.lease_ms().unwrap_or(self.settings().presence_lease_ms)
    }

    /// Returns the longest lease that a peer can get, in ms: the shortest of its service's namespaces.
    #[must_use]
    pub fn lease_limit_ms(&self, peer: &Peer) -> u64 {
        let services = peer.service().into_iter();
        let namespaces = services.flat_map(|service| self.namespaces_of_service(service.as_str()));
        let shortest_ms = namespaces.map(|namespace| self.lease_ms_of(namespace)).min();
        shortest_ms.unwrap_or(self.settings().presence_lease_ms)
    }

    /// Returns the last revision that may have changed a lease: through the settings, a declaration or a new namespace.
    #[must_use]
    pub fn last_lease_change(&self) -> Option<Revision> {
        let of_settings = self.config().map(|config| config.meta.changed.revision);
        let of_namespaces = self.namespaces_after(None).map(|namespace| namespace.lease_since());
        of_namespaces.max().max(of_settings)
    }
}
