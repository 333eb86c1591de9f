//! The service's processes: their start, their knowledge of shards, and their certain end.

pub(crate) mod departure;
pub(crate) mod duty;
mod hooks;
pub(crate) mod launcher;
mod leases;
mod memory;
pub(crate) mod per_key;
pub(crate) mod per_shard;
pub(crate) mod pool;
pub(crate) mod ports;
mod restarts;
pub(crate) mod service;
mod shard_process;
mod shards_file;
mod unsaved;
pub(crate) mod upstream;
