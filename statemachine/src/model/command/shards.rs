//! Commands that hold, move, replicate, split and merge shards.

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
    /// Takes the shard out of service, invalidates its owner's fencing token and removes its readers.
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

/// Replaces a shard of an elastic namespace by new shards with the same owner, replicas and readers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitShard {
    /// The shard.
    pub id: ShardId,
    /// Its epoch at planning time, which tells apart shards that had the same number.
    pub epoch: u64,
    /// The first hash of each new shard after the first one, in rising order. Without cuts, nothing changes.
    pub cuts: Vec<u64>,
}

/// Replaces two adjacent shards of one owner by a new shard. They may be named in either order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeShards {
    /// The shard that `If-Match` applies to.
    pub left: ShardId,
    /// Its neighbour.
    pub right: ShardId,
    /// The epochs of `left` and `right` at planning time.
    pub epochs: (u64, u64),
}

/// Replaces the readers of a shard, as planned by a controller. Its fencing token stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetReaders {
    /// The shard.
    pub id: ShardId,
    /// Its version at planning time.
    pub version: u64,
    /// Its new readers.
    pub readers: Vec<PeerId>,
}
