//! The service's processes: their start, their knowledge of shards, and their certain end.

mod child;
pub(crate) mod departure;
pub(crate) mod duty;
pub(crate) mod keeper;
mod memory;
pub(crate) mod per_shard;
pub(crate) mod ports;
mod restarts;
pub(crate) mod service;
mod shard_process;
pub(crate) mod upstream;
