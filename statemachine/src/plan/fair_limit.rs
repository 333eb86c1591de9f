//! Shares a limit of the mesh among its users, so that one of them cannot block the others.
//!
//! Any user may fill an idle limit, and nothing is taken back. So once the limit is reached, a user with less than an equal
//! share may exceed it.

use std::collections::BTreeMap;

use crate::{
    MeshState, NamespaceId, PeerId, ServiceId,
    record::{Namespace, Operation, OperationKind},
};

/// The first feature level at which services have shares of their own.
pub(crate) const SHARES_LEVEL: u32 = 5;
/// The total never exceeds this multiple of the limit. That leaves room for 30 users that take their full shares in turn.
const OVERRUN_MAX: u64 = 4;

/// Counts the uses of one limit, by user.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct FairCount {
    total: u64,
    by_user: BTreeMap<String, u64>,
}

impl FairCount {
    pub fn add(&mut self, user: &str) {
        self.total += 1;
        *self.by_user.entry(user.to_owned()).or_default() += 1;
    }

    /// Returns the count and the limit that apply to a user. It may take more while the count is below that limit.
    pub fn usage(&self, mesh: &MeshState, user: &str, limit: u64) -> (u64, u64) {
        let ceiling = limit.saturating_mul(OVERRUN_MAX);
        if mesh.feature_level() < SHARES_LEVEL || !(limit..ceiling).contains(&self.total) {
            return (self.total, limit);
        }
        let own = self.by_user.get(user).copied().unwrap_or_default();
        let users = self.by_user.len() as u64 + u64::from(own == 0);
        let share = (limit / users).max(1).min(own + (ceiling - self.total));
        if own < share { (own, share) } else { (self.total, limit) }
    }
}

impl<'a> FromIterator<&'a str> for FairCount {
    fn from_iter<Users: IntoIterator<Item = &'a str>>(users: Users) -> Self {
        let mut count = Self::default();
        users.into_iter().for_each(|user| count.add(user));
        count
    }
}

/// Returns [`FairCount::usage`] for `total` uses. It reads their `users` only if the limit is reached.
pub(crate) fn usage<'a>(
    mesh: &MeshState,
    user: &str,
    (total, limit): (u64, u64),
    users: impl Iterator<Item = &'a str>,
) -> (u64, u64) {
    match total < limit {
        true => (total, limit),
        false => FairCount::from_iter(users).usage(mesh, user, limit),
    }
}

/// Returns the service against which a namespace's moves and plans count.
pub(crate) fn service_of<'a>(mesh: &'a MeshState, namespace: &'a NamespaceId) -> &'a str {
    mesh.namespace(namespace)
        .map_or(namespace.as_str(), Namespace::service_name)
}

/// Returns the usage of `limits.operations_running` for a drain of this peer, or for any other operation.
///
/// A drain counts against its peer's service. All other operations share one user with the drains of registered peers.
pub(crate) fn operations_usage(mesh: &MeshState, drained: Option<&PeerId>) -> (u64, u64) {
    let user = |peer: Option<&PeerId>| {
        peer.and_then(|id| mesh.peer(id)?.service())
            .map_or("", ServiceId::as_str)
    };
    let users = mesh
        .running_operations()
        .map(|operation| user(first_drained(operation)));
    let totals = (mesh.running_operation_count(), mesh.settings().operations_running_max);
    usage(mesh, user(drained), totals, users)
}

/// Returns the first peer that an operation drains.
pub(crate) fn first_drained(operation: &Operation) -> Option<&PeerId> {
    match &operation.kind {
        OperationKind::DrainPeer(peer) => Some(peer),
        OperationKind::DrainPeers(selection) => selection.peers.first().map(|selected| &selected.peer),
        OperationKind::ShapeNamespace(_) | OperationKind::Failover { .. } => None,
    }
}
