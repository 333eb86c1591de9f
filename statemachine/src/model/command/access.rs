//! Commands for approvals, browser sessions and revocations.

use serde::{Deserialize, Serialize};

use crate::{
    ApprovalId, Hash,
    model::kinds::{Scope, SessionScope},
};

/// Approves a pending request. The last required approval executes it in the same commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveStaged {
    /// The request.
    pub id: ApprovalId,
    /// The approver's scope.
    pub scope: Scope,
}

/// Rejects a pending request. If the caller is the requester, withdraws it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectStaged {
    /// The request.
    pub id: ApprovalId,
    /// The caller's scope.
    pub scope: Scope,
}

/// Ends pending requests that have expired, or whose records have changed since they were staged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndStaged {}

/// Begins a browser session for the requester.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginSession {
    /// SHA-256 of the secret that only the browser has.
    pub id: Hash,
    /// The requester's scopes.
    pub held: SessionScope,
    /// Expiry in ms since 1970, by the clock of the node that received the request.
    pub expires_ms: u64,
}

/// Ends one session of a subject, or all of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndSessions {
    /// The subject.
    pub subject: String,
    /// The session to end, or `None` for all of them.
    pub id: Option<Hash>,
}

/// Revokes a subject's older credentials and ends all of its sessions. It never moves an existing time back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeCredentials {
    /// The subject after binding.
    pub subject: String,
    /// The earliest accepted issue time, in seconds since 1970. The default is the leader's next whole second.
    pub not_before_s: Option<u64>,
}

/// Removes a revocation, so that the subject's unexpired tokens and certificates are accepted again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiftRevocation {
    /// The subject after binding.
    pub subject: String,
}
