//! Planners: pure functions from a state to the steps of an operation. The API uses them for previews, handlers commit
//! their results, and controllers execute them. None of these makes planning decisions of its own.

pub mod by_load;
pub mod drain;
pub mod drain_peers;
pub(crate) mod fair_limit;
pub mod gate;
pub mod hand_over;
pub mod move_backoff;
pub mod move_limits;
pub mod readers;
pub mod reconcile;
pub mod reshape;
pub mod retention;
pub mod shard_troubles;
pub mod shards;
pub mod simulate;
pub mod targets;
pub mod zones;
