//! The API over a real cluster in one process: three nodes on simulated disks and streams in memory.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test says what it expects by failing"
)]

mod access;
mod approvals;
mod backup;
mod console;
mod etag_lists;
mod golden;
mod grpc;
mod health;
mod hostile;
mod join;
mod leader;
mod limits;
mod operations;
mod owner_endpoints;
mod paging;
mod planner;
mod preconditions;
mod presence;
mod rebalance;
mod regions;
mod replicator;
mod rest;
mod revocations;
mod sessions;
mod shards;
mod spellings;
mod standing;
mod trail;
mod watch_refusals;
mod watches;
mod world;
