//! Tests of the API over a real in-process cluster, with simulated disks and in-memory streams.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests report failures by panicking"
)]

mod access;
mod approvals;
mod backup;
mod console;
mod elastic;
mod etag_lists;
mod golden;
mod grpc;
mod health;
mod hostile;
mod join;
mod leader;
mod limits;
mod minimum_level;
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
mod watch_load;
mod watch_refusals;
mod watches;
mod wire;
mod world;
