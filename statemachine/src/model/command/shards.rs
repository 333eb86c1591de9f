//! Commands that hold, move and replicate shards.

use serde::{Deserialize, Serialize};

use crate::{
    OperationId, PeerId, Revision,
    model::kinds::{FencingToken, MoveCause, MoveStep, ShardId},
};

/// A change of a shard's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldAction {
    /// Pins the shard to its owner, which keeps serving it.
    Pause,
    /// Allows the shard to move again.
    Resume,
    /// Takes the shard out of service and invalidates its owner's fencing token.
    Disable,
    /// Lets the owner serve the shard again, with a new fencing token.
    Enable,
}

/// Pauses, resumes, disables or enables a shard. If the shard already has the requested status, nothing changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldShard {
    /// The shard.
    pub id: ShardId,
    /// The change to make.
    pub hold: HoldAction,
}

/// Moves a shard to another owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveShard {
    /// The shard.
    pub id: ShardId,
    /// Its next owner.
    pub to: PeerId,
}

/// Begins moves that a controller has planned. Moves that are no longer valid are skipped, and the controller plans
/// again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginMoves {
    /// For each move: the shard, its epoch at planning time, the target and the cause.
    pub moves: Vec<(ShardId, u64, PeerId, MoveCause)>,
    /// The operation that the moves belong to.
    pub operation: Option<OperationId>,
}

/// The reason why a step of a move ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepEnd {
    /// The peer that the step waits for has acknowledged it.
    Acknowledged,
    /// The source's lease has expired, so no peer serves the shard.
    LeaseOver,
    /// The move is cancelled, and the shard stays with its owner.
    Cancelled,
    /// The step timed out, and the shard stays with its owner.
    TimedOut,
}

/// Ends a step of a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndMoveStep {
    /// The shard.
    pub id: ShardId,
    /// The revision at which the move began, which identifies it.
    pub begun: Revision,
    /// The step that ends.
    pub step: MoveStep,
    /// The reason why it ends.
    pub end: StepEnd,
    /// The reporting peer and its fencing token for the shard. `None` if a controller or an operator ends the step.
    pub by: Option<(PeerId, FencingToken)>,
}

/// Sets the replicas of shards, as planned by a controller. Shards that have changed since are skipped, and the
/// controller plans again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceCopies {
    /// For each shard: its id, its version at planning time, and its new replicas (excluding the owner).
    pub copies: Vec<(ShardId, u64, Vec<PeerId>)>,
}
