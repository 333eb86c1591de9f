//! Decides which clusters may serve a call.

use crate::{
    CallOptions, Consistency, Endpoint, Method as _,
    methods::{self, Rpc},
    routing::Table,
};

/// Methods about the responding cluster or node. Sent to another cluster, they would act on different nodes.
const CLUSTER_LOCAL: &[&str] = &[
    methods::ListMembers::PATH,
    methods::InviteMember::PATH,
    methods::AddMember::PATH,
    methods::PromoteMember::PATH,
    methods::RemoveMember::PATH,
    methods::TransferLeadership::PATH,
    methods::ListAlarms::PATH,
    methods::DisarmAlarm::PATH,
    methods::GetNodeReport::PATH,
    methods::SetLogLevel::PATH,
    methods::ListClusterTrail::PATH,
    methods::GetHandOver::PATH,
    methods::DeliverHandOver::PATH,
];

/// Methods that a cluster of any role serves.
const ANY_ROLE: &[&str] = &[
    methods::GetStatus::PATH,
    methods::GetReplication::PATH,
    methods::ListTail::PATH,
    methods::CanI::PATH,
    methods::ListActions::PATH,
    methods::SaveBackup::PATH,
];

/// The nodes that a call may go to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Scope {
    /// The active cluster, across failovers.
    Active,
    /// The configured endpoints first, then any cluster.
    Any,
    /// The configured endpoints that are in the cluster of the first one.
    Home {
        is_change: bool,
    },
    Cluster(String),
    Endpoint(Endpoint),
}

impl Scope {
    /// Returns the scope of a call that names no cluster. `default` is the client's consistency.
    pub(super) fn of(rpc: Rpc, options: &CallOptions, default: Consistency) -> Self {
        let is_local_read = !rpc.needs_leader && options.consistency.unwrap_or(default) == Consistency::Local;
        if CLUSTER_LOCAL.contains(&rpc.path) {
            let is_change = rpc.mutation || rpc.path == methods::SetLogLevel::PATH;
            Self::Home { is_change }
        } else if options.stay {
            Self::Home { is_change: false }
        } else if is_local_read || ANY_ROLE.contains(&rpc.path) {
            Self::Any
        } else {
            Self::Active
        }
    }

    /// Returns the endpoints to try, in order.
    pub(super) fn endpoints(&self, table: &Table) -> Vec<Endpoint> {
        match self {
            Self::Active => table.active_endpoints(),
            Self::Any => table.all_endpoints(),
            Self::Home { is_change } => table.home_endpoints(*is_change),
            Self::Cluster(id) => table.endpoints_of(id),
            Self::Endpoint(endpoint) => vec![endpoint.clone()],
        }
    }
}
