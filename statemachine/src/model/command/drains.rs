//! Commands for drains, and for operations in general.

use serde::{Deserialize, Serialize};

use crate::{OperationId, PeerId};

/// Starts an operation that moves everything off a peer. If the peer is already draining or drained, nothing changes,
/// and the caller follows the existing operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainPeer {
    /// The peer.
    pub id: PeerId,
}

/// Drains a peer with a deadline or by force. If the peer is already draining, the terms apply to the existing
/// operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainPeerWithTerms {
    /// The peer.
    pub id: PeerId,
    /// The deadline, in ms of mesh time from now.
    pub deadline_ms: Option<u64>,
    /// Do not wait for shards that cannot be moved.
    pub forced: bool,
}

/// Cancels a running drain, or restores a drained peer's previous status. Any other peer is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndrainPeer {
    /// The peer.
    pub id: PeerId,
}

/// Finishes a step of a drain and begins the next. The last step marks the peer as drained. While the peer holds
/// shards, the command updates the operation's detail if that has changed, and is rejected otherwise.
///
/// The command names the step, so a duplicate or a deposed leader's command is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceDrain {
    /// The operation.
    pub operation: OperationId,
    /// The step that is finished, from 0.
    pub step: u32,
}

/// Fails a drain that has missed its deadline, and restores the peer's previous status. A missed maintenance window
/// must not leave the peer out of service. Rejected before the deadline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireDrain {
    /// The operation.
    pub operation: OperationId,
}

/// Drains all peers that match a selector at commit time, a few at a time, as one operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainPeers {
    /// The label selector.
    pub selector: String,
    /// Maximum number of peers that drain concurrently.
    pub at_once: u32,
    /// The deadline of the whole operation, in ms of mesh time from now.
    pub deadline_ms: Option<u64>,
    /// Do not wait for shards that cannot be moved, and ignore the minimum of active peers per cluster.
    pub forced: bool,
    /// If not empty, the selector must match exactly these peers, ordered by id.
    pub expected: Vec<PeerId>,
}

/// Records the drains that have ended, and begins as many new ones as the limits allow.
///
/// The command names the round, so a duplicate or a deposed leader's command is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceDrainPeers {
    /// The operation.
    pub operation: OperationId,
    /// The operation's current round.
    pub round: u32,
}

/// Cancels a running operation and unwinds what it did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelOperation {
    /// The operation.
    pub id: OperationId,
}
