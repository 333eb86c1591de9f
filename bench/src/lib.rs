//! Benchmarks of the mesh against etcd, with the same load on the same disk in the same run.
//!
//! [`compare`] starts three etcd members and a mesh of three nodes, both with TLS. It measures them alternately, under
//! the same closed-loop load from the same HTTP/2 client. Machines differ and are shared, so ratios of adjacent
//! measurements are more reliable than absolute figures. The tables show both, and only ratios are compared between
//! runs.
//!
//! The published results are in `docs/reference/performance.md`. Correctness tests are in `jepsen-style-tests/` and `chaos/`.

pub mod agent;
pub mod baseline;
pub mod compare;
mod error;
pub mod etcd;
pub mod fleet;
pub mod link;
pub mod load;
pub mod mesh;
pub mod outages;
pub mod plan;
pub mod ratios;
pub mod rebalance;
pub mod recover;
pub mod recovery;
pub mod regions;
pub mod report;
pub mod scale;
pub mod service;
pub mod shards;
pub mod table;
pub mod transports;
pub mod usage;
pub mod watchers;
mod world;

pub use error::{Error, Result};
