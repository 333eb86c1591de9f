//! Tests of consensus from the outside, on simulated disks and on RocksDB.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
#![allow(missing_docs)]

mod cluster;
mod compaction;
mod deposed;
mod durability;
mod elections;
mod fitness;
mod levels;
mod liveness;
mod recovery;
mod refusals;
mod regions;
mod sickness;
mod snapshots;
mod storage;
mod world;
mod write_path;
