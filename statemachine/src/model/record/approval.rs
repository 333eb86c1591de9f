//! A request that is staged for approval. It is the only record that holds a command.

use serde::{Deserialize, Serialize};

use super::{ApprovalState, Approvers, Decision, Meta, ReadVersion};
use crate::{ApprovalId, Command, Conditions, Hash, Origin, Position, Stamp};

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

    /// Returns true if the request is pending.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.state == ApprovalState::Pending
    }
}
