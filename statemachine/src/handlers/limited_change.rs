//! Moves, splits, merges and drains of callers whose scopes are limited to services or namespaces.

use crate::{
    Effects, Handler, LimitedChange, MeshState, PeerId, Rejection, Rule, View,
    record::{Approvers, Kind, Peer},
};

impl LimitedChange {
    fn inner(&self) -> &dyn Handler {
        match self {
            Self::Move(command) => command,
            Self::Drain(command) => command,
            Self::DrainWithTerms(command) => command,
            Self::DrainMany(command, _) => command,
            Self::Split(command) => command,
            Self::Merge(command) => command,
        }
    }

    /// Returns the strictest `approvals` of the namespaces whose shards the change may move or replace.
    fn namespace_approvers(&self, mesh: &MeshState) -> Approvers {
        let service_of = |id: &PeerId| mesh.peer(id).and_then(Peer::service);
        let (namespace, services) = match self {
            Self::Move(command) => (Some(&command.id.namespace), Vec::new()),
            Self::Split(command) => (Some(&command.id.namespace), Vec::new()),
            Self::Merge(command) => (Some(&command.left.namespace), Vec::new()),
            Self::Drain(command) => (None, Vec::from_iter(service_of(&command.id))),
            Self::DrainWithTerms(command) => (None, Vec::from_iter(service_of(&command.id))),
            Self::DrainMany(_, services) => (None, Vec::from_iter(services)),
        };
        mesh.namespaces_after(None)
            .filter(|one| namespace == Some(&one.id) || services.iter().any(|id| id.as_str() == one.service_name()))
            .map(|one| one.rebalance.approvals)
            .fold(Approvers::None, Approvers::max)
    }
}

impl Handler for LimitedChange {
    fn action(&self) -> &'static str {
        self.inner().action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.inner().target()
    }

    fn audit_target(&self) -> String {
        self.inner().audit_target()
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn approvers(&self, mesh: &MeshState) -> Approvers {
        self.inner().approvers(mesh).max(self.namespace_approvers(mesh))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        self.inner().rules()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let Self::DrainMany(command, services) = self else {
            return self.inner().validate(view);
        };
        let is_own = |peer: &Peer| peer.service().is_some_and(|service| services.contains(service));
        command.drain_among(view, is_own)
    }
}
