//! Records node changes, such as `members.add`, in the mesh's audit trail.

use serde::{Deserialize, Serialize};

use crate::{Effects, Handler, Rejection, View, record::Approvers, record::Kind};

/// Maximum length of a change's subject, in bytes.
const SUBJECT_BYTES_MAX: usize = 128;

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

impl Handler for RecordChange {
    fn action(&self) -> &'static str {
        self.action.as_str()
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn min_feature_level(&self) -> u32 {
        2
    }

    // The change is made outside of apply, so it cannot be staged.
    fn approvers(&self, _mesh: &crate::MeshState) -> Approvers {
        Approvers::None
    }

    fn allows_unproven_requester(&self) -> bool {
        true
    }

    fn audit_target(&self) -> String {
        self.subject.clone()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if view.mesh.mesh().is_none() {
            return Err(Rejection::MeshNotInitialized);
        }
        if self.subject.len() > SUBJECT_BYTES_MAX {
            return Err(Rejection::invalid(
                "subject",
                format!("at most {SUBJECT_BYTES_MAX} bytes"),
            ));
        }
        Ok(Effects::unchanged())
    }
}
