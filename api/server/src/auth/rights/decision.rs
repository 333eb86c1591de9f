//! The table of what a limited scope means for each RPC.

use proto::methods::Method;
use statemachine::record::Kind;

/// The meaning of a limited scope for one RPC. The scope must also be as high as the RPC's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    /// It allows nothing: the RPC concerns the whole mesh.
    MeshWide,
    /// It allows the RPC, which shows no record of any service.
    Open,
    /// It allows the RPC if the request names a record within the limit.
    Confined(NamedRecord),
    /// It allows the RPC, whose handler leaves out other records. The request may name a record within the limit.
    Filtered(Option<NamedRecord>),
}

/// The field of a request that names a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NamedRecord {
    pub(crate) kind: Kind,
    pub(crate) field: &'static str,
}

const fn named(kind: Kind, field: &'static str) -> NamedRecord {
    NamedRecord { kind, field }
}

const NAMESPACE: NamedRecord = named(Kind::Namespace, "namespace");

/// Each decision with its actions. docs/reference/api/access.md lists them for users.
#[rustfmt::skip]
const DECISIONS: &[(Decision, &[&str])] = &[
    (Decision::Open, &[
        "auth.can-i", "auth.actions", "sessions.begin", "sessions.get", "sessions.end", "sessions.revoke",
        "members.list", "alarms.list", "history.get", "upgrade.status", "clusters.list", "clusters.get",
        "config.get", "replication.status",
    ]),
    (Decision::Confined(named(Kind::Peer, "id")), &[
        "peers.get", "peers.patch", "peers.cordon", "peers.uncordon", "peers.drain", "peers.undrain",
    ]),
    (Decision::Confined(named(Kind::Namespace, "id")), &[
        "namespaces.get", "namespaces.forwarding_key", "namespaces.report_requests", "namespaces.forget_store",
    ]),
    (Decision::Confined(NAMESPACE), &[
        "shards.get", "shards.locate", "shards.history", "shards.move", "shards.cancel_move", "shards.pause",
        "shards.resume", "shards.disable", "shards.enable", "shards.split", "shards.merge", "shards.heat",
        "shards.why", "rebalance.plan", "keys.list", "keys.restart", "keys.stop",
    ]),
    (Decision::Confined(named(Kind::Operation, "id")), &["operations.get", "operations.cancel"]),
    (Decision::Confined(named(Kind::Approval, "id")), &["approvals.get", "approvals.approve", "approvals.reject"]),
    (Decision::Confined(named(Kind::Plan, "id")), &[
        "rebalance.get", "rebalance.approve", "rebalance.reject", "rebalance.cancel", "rebalance.pause",
        "rebalance.resume", "rebalance.rollback",
    ]),
    (Decision::Filtered(Some(NAMESPACE)), &["shards.list", "shards.loads", "shards.diff", "shards.simulate"]),
    (Decision::Filtered(Some(named(Kind::Peer, "peer"))), &["rebalance.explain"]),
    (Decision::Filtered(None), &[
        "status.get", "peers.list", "peers.drain_many", "presence.list", "namespaces.list", "operations.list",
        "approvals.list", "rebalance.list", "rebalance.status", "audit.list", "services.list", "services.get",
        "mesh.watch", "peers.watch", "operations.watch", "clusters.watch", "config.watch", "approvals.watch",
        "namespaces.watch", "shards.watch", "rebalance.watch", "rebalance.watch_status", "audit.watch",
    ]),
    (Decision::MeshWide, &[
        // A registered peer may take the shards of any namespace that names no service.
        "peers.register",
        // These show changes of the whole mesh.
        "audit.checkpoints", "config.history", "replication.tail", "replication.trail",
        // These need `mesh.join`, `mesh.peer` or `mesh.admin`, which cannot be limited.
        "peers.join", "peers.leave", "peers.report_unsaved", "peers.heartbeat", "shards.acknowledge",
        "peers.deregister", "namespaces.create", "namespaces.reshape", "namespaces.set_policy", "namespaces.delete",
        "namespaces.bind_store",
        "credentials.revoke", "revocations.list", "revocations.lift", "backup.save", "config.set", "config.rollback",
        "members.invite", "members.add", "members.promote", "members.remove", "leader.transfer", "alarms.disarm",
        "history.compact", "history.compact_archived", "upgrade.finalize", "node.report", "node.log-level",
        "clusters.apply", "clusters.promote", "clusters.demote", "clusters.failback",
        "replication.import", "replication.reseed", "replication.hand_over", "replication.deliver",
    ]),
];

impl Decision {
    /// Returns the decision for a method. A method that the table lacks is closed to limited scopes.
    pub(crate) fn of(method: &Method) -> Self {
        let row = DECISIONS
            .iter()
            .find(|(_, actions)| actions.contains(&method.action.as_str()));
        row.map_or(Self::MeshWide, |(decision, _)| *decision)
    }
}

#[cfg(test)]
mod tests {
    use proto::methods::{self, ResponseForm, Scope};

    use super::*;

    #[test]
    fn every_rpc_has_exactly_one_decision() {
        let listed: Vec<&str> = DECISIONS.iter().flat_map(|(_, actions)| *actions).copied().collect();
        for method in methods::all() {
            let rows = listed.iter().filter(|action| **action == method.action).count();
            assert_eq!(rows, 1, "decide what a limited scope means for {}", method.action);
        }
        assert_eq!(listed.len(), methods::all().len(), "a row names no RPC");
    }

    #[test]
    fn decisions_fit_the_contract() {
        for method in methods::all() {
            let (decision, action) = (Decision::of(method), &method.action);
            if matches!(method.scope, Scope::Admin | Scope::Peer | Scope::Join) {
                assert_eq!(decision, Decision::MeshWide, "{action}");
            }
            match decision {
                Decision::Confined(named) | Decision::Filtered(Some(named)) => {
                    let field = method.input.get_field_by_name(named.field);
                    assert_eq!(
                        field.map(|field| field.kind()),
                        Some(prost_reflect::Kind::String),
                        "{action}"
                    );
                    assert_eq!(method.form, ResponseForm::Message, "{action}: a stream skips the check");
                }
                Decision::Open => assert!(!method.mutation && method.form == ResponseForm::Message, "{action}"),
                Decision::MeshWide | Decision::Filtered(None) => {}
            }
        }
    }
}
