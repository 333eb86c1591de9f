//! The rights of a caller for one RPC: whether it may call it, and which records the call reaches.

mod decision;
mod narrow;
mod reach;

use proto::methods::Method;
use statemachine::{MeshState, Record, record::Namespace, target_of};

pub(crate) use self::{
    decision::{Decision, NamedRecord},
    reach::Reach,
};
use super::{
    limited::{Limit, LimitedScope},
    principal::Principal,
};
use crate::Error;

/// Actions of other scopes that `mesh.peer` includes. The SDK probes clusters with `auth.can-i`.
/// The watch of a registered peer is confined to its own shards when it opens.
const PEER_ACTIONS: [&str; 3] = ["shards.watch", "auth.can-i", "auth.actions"];

/// Actions of other scopes that `mesh.join` and a joined peer's secret include.
/// Their handlers confine them to the service's namespaces.
const SERVICE_ACTIONS: [&str; 9] = [
    "namespaces.get",
    "namespaces.bind_store",
    "namespaces.forwarding_key",
    "namespaces.report_requests",
    "namespaces.watch",
    "shards.locate",
    "shards.watch",
    "auth.can-i",
    "auth.actions",
];

/// Actions of other scopes that `mesh.backup` includes: saving a backup, and archiving the audit trail.
const BACKUP_ACTIONS: [&str; 7] = [
    "backup.save",
    "status.get",
    "audit.list",
    "audit.checkpoints",
    "history.compact_archived",
    "auth.can-i",
    "auth.actions",
];

impl Principal {
    /// Returns true if the caller may call the method, at least for its own records.
    pub(crate) fn may_call(&self, method: &Method) -> bool {
        let action = method.action.as_str();
        self.reaches_mesh(method)
            || self.peer.is_some() && PEER_ACTIONS.contains(&action)
            || self.own_service().is_some() && SERVICE_ACTIONS.contains(&action)
            || self.is_limited_for(method)
    }

    /// Returns true if the caller may call the method for all records of the mesh.
    pub(crate) fn reaches_mesh(&self, method: &Method) -> bool {
        self.has_scope(method.scope) || self.has_backup_scope && BACKUP_ACTIONS.contains(&method.action.as_str())
    }

    /// Returns true if a limited scope allows the method, and no unlimited one does.
    pub(crate) fn is_limited_for(&self, method: &Method) -> bool {
        !self.reaches_mesh(method) && self.limits_for(method).next().is_some()
    }

    /// Returns true if the caller holds a limited scope, or one that includes it.
    pub(crate) fn has_limited_scope(&self, mesh: &MeshState, asked: &LimitedScope) -> bool {
        let high_enough = self.limited.iter().filter(|held| held.scope >= asked.scope);
        let limits: Vec<Limit> = high_enough.map(|held| held.limit.clone()).collect();
        self.has_scope(asked.scope)
            || limits.contains(&asked.limit)
            || matches!(&asked.limit, Limit::Namespace(id) if Reach::within(limits).has_namespace_id(mesh, id))
    }

    /// Returns the limits of the scopes that allow the method.
    fn limits_for(&self, method: &Method) -> impl Iterator<Item = &Limit> {
        // A peer serves all namespaces of its service, so one namespace gives no right to change it.
        let changes_peers = method.mutation && method.service == "PeerService";
        let allows = move |held: &&LimitedScope| {
            held.scope >= method.scope
                && Decision::of(method) != Decision::MeshWide
                && (matches!(held.limit, Limit::Service(_)) || !changes_peers)
        };
        self.limited.iter().filter(allows).map(|held| &held.limit)
    }

    /// Returns the records that a call of the method reaches.
    pub(crate) fn reach(&self, method: &Method) -> Reach {
        if self.reaches_mesh(method) {
            return Reach::MESH;
        }
        let mut limits = Vec::from_iter(self.limits_for(method).cloned());
        if SERVICE_ACTIONS.contains(&method.action.as_str()) {
            limits.extend(self.own_service().cloned().map(Limit::Service));
        }
        Reach::within(limits)
    }

    /// Refuses a caller whose call of the method does not reach the namespace.
    pub(crate) fn require_for(&self, method: &Method, namespace: &Namespace) -> Result<(), Error> {
        if self.reach(method).has_namespace(namespace) {
            return Ok(());
        }
        if self.is_limited_for(method) {
            return Err(self.outside_error(method, &Record::Namespace(namespace.clone().into())));
        }
        self.require(method.scope).map_err(|error| match self.own_service() {
            Some(service) => error.hint(format!(
                "this credential is for service `{service}`: use a credential of the service that owns namespace `{}`",
                namespace.id
            )),
            None => error,
        })
    }

    /// Returns the refusal of a record that the caller's limited scopes do not reach.
    pub(crate) fn outside_error(&self, method: &Method, record: &Record) -> Error {
        let service = match record {
            Record::Peer(peer) => peer.service().map(|service| service.as_str()),
            Record::Namespace(namespace) => Some(namespace.service_name()),
            _ => None,
        };
        let error = self.target_error(method, &target_of(record.kind(), &record.id()), service);
        match (service, record) {
            (None, Record::Peer(_)) => error.hint(format!(
                "a registered peer belongs to no service: ask an operator who holds {} without a limit",
                method.scope
            )),
            _ => error,
        }
    }

    /// Returns the refusal of a target that the caller's limited scopes do not reach. `service` owns the target.
    pub(crate) fn target_error(&self, method: &Method, target: &str, service: Option<&str>) -> Error {
        let scope = method.scope;
        let needed = service.map_or_else(|| scope.to_string(), |service| format!("{scope}:service/{service}"));
        let hint = match service {
            Some(service) => {
                format!("ask an operator of service `{service}`, or ask an admin to grant you {needed}")
            }
            None => format!("ask an operator who holds {scope} for every service and namespace that it affects"),
        };
        let held = self.describe_scopes();
        Error::scope_missing(scope, &held).hint(hint).with(|problem| {
            problem.detail = format!("this call needs the scope {needed} for {target}, and {held}");
            problem.missing_scope = needed;
        })
    }
}
