//! Requests that are staged for approval.

use serde::{Deserialize, Serialize};

use super::{Kind, Meta};
use crate::{ApprovalId, Command, Conditions, Etag, Hash, Origin, Position, Stamp, staging};

/// The approvers that a change needs in addition to its requester. Later variants are stricter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Approvers {
    /// No approval is needed.
    None,
    /// One other person with the `mesh.operate` scope.
    Operator,
    /// One other person with the `mesh.admin` scope.
    Admin,
    /// Two other persons with the `mesh.admin` scope.
    TwoAdmins,
}

impl Approvers {
    /// The variants' names, in order.
    pub const WORDS: [&'static str; 4] = ["none", "operator", "admin", "two_admins"];

    /// Converts an index into [`Self::WORDS`]. An out-of-range value, which no setting accepts, gives the strictest
    /// rule.
    #[must_use]
    pub fn from_setting(value: u64) -> Self {
        match value {
            0 => Self::None,
            1 => Self::Operator,
            2 => Self::Admin,
            _ => Self::TwoAdmins,
        }
    }

    /// Returns the rule's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Operator => "operator",
            Self::Admin => "admin",
            Self::TwoAdmins => "two_admins",
        }
    }

    /// Describes the approvers for messages: `another admin`.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::None => "nobody",
            Self::Operator => "another operator",
            Self::Admin => "another admin",
            Self::TwoAdmins => "two other admins",
        }
    }

    /// Returns the number of required approvers.
    #[must_use]
    pub const fn count(self) -> usize {
        match self {
            Self::None => 0,
            Self::Operator | Self::Admin => 1,
            Self::TwoAdmins => 2,
        }
    }

    /// Returns the scope that each approver needs.
    #[must_use]
    pub const fn scope(self) -> Scope {
        match self {
            Self::None | Self::Operator => Scope::Operate,
            Self::Admin | Self::TwoAdmins => Scope::Admin,
        }
    }
}

/// An approver's scope, as authenticated by the node that received the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Scope {
    /// `mesh.operate`
    Operate,
    /// `mesh.admin`
    Admin,
}

impl Scope {
    /// Returns the scope's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Operate => "mesh.operate",
            Self::Admin => "mesh.admin",
        }
    }
}

/// The state of a staged request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ApprovalState {
    /// The request waits for approval.
    Pending,
    /// All required approvals were given, and the request was executed in the same commit.
    Approved,
    /// An approver rejected the request, or the requester withdrew it.
    Rejected,
    /// The request was not decided in time.
    Expired,
    /// The request's effects have changed since it was staged.
    Stale,
}

impl ApprovalState {
    /// Returns the state's name in the API contract.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending approval",
            Self::Approved => "approved",
            Self::Rejected => "rejected",
            Self::Expired => "expired",
            Self::Stale => "stale",
        }
    }
}

/// One person's decision on a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The deciding subject.
    pub actor: String,
    /// True for an approval, false for a rejection.
    pub agrees: bool,
    /// The subject's scope at the time.
    pub scope: Scope,
    /// The reason given.
    pub reason: String,
    /// The position of the decision.
    pub at: Position,
    /// The leader's wall clock at the decision, in ms since 1970.
    pub wall_ms: u64,
}

/// A record that the request's effects depend on, with its version at staging time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadVersion {
    /// The record's kind.
    pub kind: Kind,
    /// Its id.
    pub id: String,
    /// Its ETag, or `None` if the record did not exist.
    pub etag: Option<Etag>,
}

/// A request that was staged for approval. It holds everything needed to execute the request, and to check that its
/// effects are unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// Unique in the mesh.
    pub id: ApprovalId,
    /// Its state.
    pub state: ApprovalState,
    /// The action, as in the audit trail: `peers.drain`.
    pub action: String,
    /// Kind and id of the target record: `peer/p1`.
    pub target: String,
    /// The staged command.
    pub command: Command,
    /// The command's preconditions.
    pub conditions: Conditions,
    /// The requester and the reason.
    pub origin: Origin,
    /// Hash of command and conditions.
    pub request: Hash,
    /// The position at which it was staged. Effects are compared as computed at this position.
    pub asked: Position,
    /// The leader's clocks when it was staged.
    pub asked_stamp: Stamp,
    /// Hash of its effects when it was staged.
    pub effects: Hash,
    /// The records that those effects depend on.
    pub reads: Vec<ReadVersion>,
    /// The required approvers. They are raised if the rules have become stricter since staging.
    pub approvers: Approvers,
    /// The version of the settings that required approval.
    pub policy_version: u64,
    /// The decisions, in order.
    pub decisions: Vec<Decision>,
    /// Expiry, in ms of mesh time.
    pub expires_ms: u64,
    /// The reason why it ended.
    pub detail: String,
    /// The record's version and timestamps.
    pub meta: Meta,
}

impl Approval {
    /// Returns the requester's subject.
    #[must_use]
    pub fn requester(&self) -> &str {
        &self.origin.actor
    }

    /// Counts the approvals whose scope satisfies the current rule.
    #[must_use]
    pub fn approval_count(&self) -> usize {
        let scope = self.approvers.scope();
        let counts = |decision: &&Decision| decision.agrees && decision.scope >= scope;
        self.decisions.iter().filter(counts).count()
    }

    /// Returns true if the request is approved, but its change is made outside of apply and has not been made yet.
    #[must_use]
    pub fn waits_for_requester(&self) -> bool {
        let made = staging::executed_detail(self);
        self.state == ApprovalState::Approved && self.command.handler().is_applied_by_proposer() && self.detail != made
    }

    /// Returns true if the request is pending.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.state == ApprovalState::Pending
    }
}
