//! Commands that move shards, hold them, or place their replicas.

mod hold_shards;
pub(super) mod move_shards;
pub(super) mod place_copies;
pub(super) mod plan_progress;
