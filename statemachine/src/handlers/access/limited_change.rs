//! Changes by callers whose scopes are limited to services or namespaces.

use crate::{
    Effects, Handler, LimitedChange, MeshState, PeerId, Rejection, Rule, View,
    record::{Approvers, Health, Kind, OperationKind, Peer, PeerStatus},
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
            Self::Hold(command) => command,
            Self::Patch(command) => command,
            Self::PatchSpec(command) => command,
            Self::Cancel(command) => command,
            Self::Undrain(command) => command,
            Self::Cordon(command) => command,
        }
    }

    /// Returns the strictest `approvals` of the namespaces whose shards the change may affect.
    #[must_use]
    pub fn namespace_approvers(&self, mesh: &MeshState) -> Approvers {
        let service_of = |id: &PeerId| mesh.peer(id).and_then(Peer::service);
        let of_peer = |id: &PeerId| (None, Vec::from_iter(service_of(id)));
        let (namespace, services) = match self {
            Self::Move(command) => (Some(&command.id.namespace), Vec::new()),
            Self::Split(command) => (Some(&command.id.namespace), Vec::new()),
            Self::Merge(command) => (Some(&command.left.namespace), Vec::new()),
            Self::Hold(command) => (Some(&command.id.namespace), Vec::new()),
            Self::Drain(command) => of_peer(&command.id),
            Self::DrainWithTerms(command) => of_peer(&command.id),
            Self::Patch(command) => of_peer(&command.id),
            Self::PatchSpec(command) => of_peer(&command.attributes.id),
            Self::Undrain(command) => of_peer(&command.id),
            Self::Cordon(command) => {
                let own = service_of(&command.id);
                let mut others = mesh
                    .peers_after(None)
                    .filter(|peer| peer.id != command.id && peer.service() == own);
                let has_other = others.any(|peer| peer.status == PeerStatus::Active && peer.health == Health::Alive);
                (None, Vec::from_iter(own.filter(|_| !has_other)))
            }
            Self::DrainMany(_, services) => (None, Vec::from_iter(services)),
            Self::Cancel(command) => match mesh.operation(&command.id).map(|operation| &operation.kind) {
                Some(OperationKind::ShapeNamespace(id)) => (Some(id), Vec::new()),
                Some(OperationKind::DrainPeer(id)) => of_peer(id),
                Some(OperationKind::DrainPeers(selection)) => (
                    None,
                    selection.peers.iter().filter_map(|one| service_of(&one.peer)).collect(),
                ),
                Some(OperationKind::Failover { .. }) | None => (None, Vec::new()),
            },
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
        match self {
            Self::Move(_)
            | Self::Drain(_)
            | Self::DrainWithTerms(_)
            | Self::DrainMany(..)
            | Self::Split(_)
            | Self::Merge(_) => 4,
            Self::Hold(_)
            | Self::Patch(_)
            | Self::PatchSpec(_)
            | Self::Cancel(_)
            | Self::Undrain(_)
            | Self::Cordon(_) => 5,
        }
    }

    fn also_counts_as(&self, mesh: &MeshState) -> Vec<&'static str> {
        self.inner().also_counts_as(mesh)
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
