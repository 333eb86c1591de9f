//! Commands for approvals, browser sessions, limited scopes and revocations.

use serde::{Deserialize, Serialize};

use super::{
    CancelOperation, CordonPeer, DrainPeer, DrainPeerWithTerms, DrainPeers, HoldShard, MergeShards, MoveShard,
    PatchPeer, PatchPeerSpec, SplitShard, UndrainPeer,
};
use crate::{
    ApprovalId, Hash, ServiceId,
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

/// Begins a browser session for a requester with limited scopes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginLimitedSession {
    /// The session, with the scope that has no limit.
    pub begin: BeginSession,
    /// The limited scopes, such as `mesh.operate:service/orders`.
    pub limited: Vec<String>,
}

/// A change whose requester has a limited scope. It also needs the `approvals` of its namespaces.
///
/// The order is part of the encoding: add at the end, remove nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LimitedChange {
    /// Moves a shard.
    Move(MoveShard),
    /// Drains a peer.
    Drain(DrainPeer),
    /// Drains a peer with a deadline.
    DrainWithTerms(DrainPeerWithTerms),
    /// Drains the peers that match a selector, among those that joined these services.
    DrainMany(DrainPeers, Vec<ServiceId>),
    /// Splits a shard.
    Split(SplitShard),
    /// Merges two shards.
    Merge(MergeShards),
    /// Pauses, resumes, disables or enables a shard. This variant and the later ones need feature level 5.
    Hold(HoldShard),
    /// Changes a peer's labels and metadata.
    Patch(PatchPeer),
    /// Changes a peer's spec.
    PatchSpec(PatchPeerSpec),
    /// Cancels an operation.
    Cancel(CancelOperation),
    /// Cancels a peer's drain.
    Undrain(UndrainPeer),
    /// Cordons a peer. Only the last one that can take its service's shards needs the approvals.
    Cordon(CordonPeer),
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
