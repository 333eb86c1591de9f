//! Commands that audit a change of a cluster's nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A change to the nodes of a cluster. Nodes are not part of the mesh state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeAction {
    /// Issues a join token for a new node.
    Invite,
    /// Adds a node as a learner.
    Add,
    /// Promotes a learner to a voter.
    Promote,
    /// Removes a node permanently.
    Remove,
    /// Clears an alarm.
    Disarm,
    /// Transfers leadership.
    TransferLeadership,
    /// Changes a node's log level temporarily.
    LogLevel,
}

impl NodeAction {
    /// Every action.
    pub const ALL: [Self; 7] = [
        Self::Invite,
        Self::Add,
        Self::Promote,
        Self::Remove,
        Self::Disarm,
        Self::TransferLeadership,
        Self::LogLevel,
    ];

    /// Returns the action's name in the audit trail and in the API contract.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Invite => "members.invite",
            Self::Add => "members.add",
            Self::Promote => "members.promote",
            Self::Remove => "members.remove",
            Self::Disarm => "alarms.disarm",
            Self::TransferLeadership => "leader.transfer",
            Self::LogLevel => "node.log-level",
        }
    }
}

/// Records a change to a cluster's nodes in the audit trail, and changes no records. The change itself is made after
/// this command commits, so every change leaves a trace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordChange {
    /// The kind of change.
    pub action: NodeAction,
    /// The changed object: `member/4`, `alarm/2/NOSPACE`.
    pub subject: String,
}

/// Requests permission to change the nodes of a cluster, and records the change in the audit trail.
///
/// Members are not part of the mesh state, so the proposing node makes the change once it is permitted. If the change
/// needs approval, the approval is a single-use permit: the requester repeats the request to use it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeNodes {
    /// The kind of change.
    pub action: NodeAction,
    /// The changed object: `member/4`, `alarm/2/NOSPACE`.
    pub subject: String,
    /// Details for the approver: `api` is `host:7443`.
    pub terms: BTreeMap<String, String>,
}
