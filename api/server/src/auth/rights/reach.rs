//! Decides which records belong to a set of services and namespaces.
//!
//! Only peers and namespaces name their service. Other records belong to the peer or namespace that they refer to, if
//! that one existed when they were made. So a service that reuses a deleted name does not inherit its past.

use statemachine::{
    Command, LimitedChange, MeshState, NamespaceId, PeerId, Record, Revision, ServiceId,
    record::{Approval, Namespace, Operation, OperationKind, Peer, Plan, Shard, ShardId},
};

use crate::auth::limited::Limit;

/// The records that a call may show or change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reach(Option<Vec<Limit>>);

impl Reach {
    /// All records.
    pub(crate) const MESH: Self = Self(None);

    pub(super) fn within(limits: Vec<Limit>) -> Self {
        Self(Some(limits))
    }

    /// Narrows the reach to one service. Returns `None` if it lacks that service.
    pub(crate) fn only_service(&self, id: &ServiceId) -> Option<Self> {
        self.has_service(id.as_str())
            .then(|| Self::within(vec![Limit::Service(id.clone())]))
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the limits as text, such as `service/orders`. The list is empty for the whole mesh.
    pub(crate) fn names(&self) -> Vec<String> {
        self.0.iter().flatten().map(ToString::to_string).collect()
    }

    fn has_limit(&self, matches: impl Fn(&Limit) -> bool) -> bool {
        self.0.as_ref().is_none_or(|limits| limits.iter().any(matches))
    }

    pub(crate) fn has_service(&self, service: &str) -> bool {
        self.has_limit(|limit| matches!(limit, Limit::Service(id) if id.as_str() == service))
    }

    pub(crate) fn has_namespace(&self, namespace: &Namespace) -> bool {
        self.has_limit(|limit| match limit {
            Limit::Service(id) => id.as_str() == namespace.service_name(),
            Limit::Namespace(id) => *id == namespace.id,
        })
    }

    /// A registered peer belongs to no service, because any namespace without a service may use it.
    pub(crate) fn has_peer(&self, peer: &Peer) -> bool {
        !self.is_limited() || peer.service().is_some_and(|service| self.has_service(service.as_str()))
    }

    /// Returns true for a namespace of `mesh` that is within reach and existed at a revision.
    pub(crate) fn had_namespace(&self, mesh: &MeshState, id: &NamespaceId, at: Revision) -> bool {
        let is_own = |namespace: &Namespace| namespace.meta.created.revision <= at && self.has_namespace(namespace);
        !self.is_limited() || mesh.namespace(id).is_some_and(is_own)
    }

    pub(crate) fn has_namespace_id(&self, mesh: &MeshState, id: &NamespaceId) -> bool {
        self.had_namespace(mesh, id, mesh.position().revision)
    }

    pub(crate) fn has_peer_id(&self, mesh: &MeshState, id: &PeerId) -> bool {
        !self.is_limited() || mesh.peer(id).is_some_and(|peer| self.has_peer(peer))
    }

    pub(crate) fn has_shard(&self, mesh: &MeshState, shard: &Shard) -> bool {
        self.had_namespace(mesh, &shard.id.namespace, shard.meta.created.revision)
    }

    pub(crate) fn has_operation(&self, mesh: &MeshState, operation: &Operation) -> bool {
        if !self.is_limited() {
            return true;
        }
        let at = operation.meta.created.revision;
        match &operation.kind {
            OperationKind::DrainPeer(id) => peer_since(mesh, id, at).is_some_and(|peer| self.has_peer(peer)),
            OperationKind::DrainPeers(selection) => {
                let mut peers = selection
                    .peers
                    .iter()
                    .filter_map(|one| peer_since(mesh, &one.peer, at))
                    .peekable();
                peers.peek().is_some() && peers.all(|peer| self.has_peer(peer))
            }
            OperationKind::ShapeNamespace(id) => self.had_namespace(mesh, id, at),
            OperationKind::Failover { .. } => false,
        }
    }

    pub(crate) fn has_approval(&self, mesh: &MeshState, approval: &Approval) -> bool {
        if !self.is_limited() {
            return true;
        }
        match &approval.command {
            Command::LimitedChange(LimitedChange::DrainMany(_, services)) => {
                let is_own = |service: &ServiceId| self.has_service(service.as_str());
                !services.is_empty() && services.iter().all(is_own)
            }
            _ => self.had_target(mesh, &approval.target, approval.asked.revision),
        }
    }

    /// A plan that names no namespace is within reach if all shards that it moves are.
    pub(crate) fn has_plan(&self, mesh: &MeshState, plan: &Plan) -> bool {
        let had = |id: &NamespaceId| self.had_namespace(mesh, id, plan.meta.created.revision);
        let moves = || mesh.plan_body(&plan.id).map_or(&[][..], |body| &body.moves);
        match &plan.namespace {
            _ if !self.is_limited() => true,
            Some(id) => had(id),
            None => !moves().is_empty() && moves().iter().all(|planned| had(&planned.shard.namespace)),
        }
    }

    /// Returns true if the record is within reach. Records of the mesh itself belong to no service or namespace.
    pub(crate) fn has(&self, mesh: &MeshState, record: &Record) -> bool {
        match record {
            Record::Peer(peer) => self.has_peer(peer),
            Record::Namespace(namespace) => self.has_namespace(namespace),
            Record::Shard(shard) => self.has_shard(mesh, shard),
            Record::Operation(operation) => self.has_operation(mesh, operation),
            Record::Approval(approval) => self.has_approval(mesh, approval),
            Record::Plan(plan) => self.has_plan(mesh, plan),
            Record::PlanBody(_)
            | Record::Rebalancer(_)
            | Record::Mesh(_)
            | Record::Cluster(_)
            | Record::Config(_)
            | Record::Topology(_)
            | Record::Checkpoint(_)
            | Record::Certificate(_)
            | Record::Session(_)
            | Record::Observations(_)
            | Record::Unsaved(_)
            | Record::Unwatched(_)
            | Record::Revocation(_) => !self.is_limited(),
        }
    }

    /// Returns true if an audit target, such as `shard/orders/7`, named a record within reach at a revision.
    pub(super) fn had_target(&self, mesh: &MeshState, target: &str, at: Revision) -> bool {
        use statemachine::record::Kind::{Approval, Namespace, Operation, Peer, Plan, Shard};
        let Some((word, id)) = target.split_once('/') else {
            return false;
        };
        if word == Shard.as_str() {
            // A split or a merge deletes its target.
            let id = id.parse::<ShardId>();
            return id.is_ok_and(|id| self.had_namespace(mesh, &id.namespace, at));
        }
        let mut kinds = [Peer, Namespace, Operation, Approval, Plan].into_iter();
        let record = kinds
            .find(|kind| kind.as_str() == word)
            .and_then(|kind| mesh.record(kind, id));
        record.is_some_and(|record| record.meta().created.revision <= at && self.has(mesh, &record))
    }
}

/// Returns a peer if it has existed since a revision.
fn peer_since<'a>(mesh: &'a MeshState, id: &PeerId, since: Revision) -> Option<&'a Peer> {
    mesh.peer(id).filter(|peer| peer.meta.created.revision <= since)
}
