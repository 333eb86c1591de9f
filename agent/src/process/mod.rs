//! The service's processes: their start, their knowledge of shards, and their certain end.

mod child;
pub(crate) mod duty;
pub(crate) mod keeper;
mod memory;
pub(crate) mod per_shard;
pub(crate) mod service;
