//! The parts of a request that is staged for approval: its rule, its state and its decisions.

use serde::{Deserialize, Serialize};

use super::Kind;
use crate::{Etag, Position};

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
