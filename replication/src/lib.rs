//! Replication between the clusters of a mesh, and failover from one cluster to another.
//!
//! Owns the protocol between clusters: streaming, seeding, lag, the mesh lease, planned and emergency failover, and the
//! witness's rules.
//!
//! Does not own sockets, certificates or files (`node`), nor the rules for applying an entry (`statemachine`). Clocks,
//! randomness and the network come through [`Config`], so the crate runs unchanged in a simulation.
//!
//! Start reading at [`Handle`], then `stream/follower.rs` and `stream/source.rs`.

pub mod failover;
pub mod fencing;
pub mod ports;
pub mod witness;

mod ballot;
mod context;
mod elector;
mod handle;
mod remote;
mod status;
mod stream;
mod tails;
mod wire;

pub use handle::{Config, Handle, Running, start};
pub use ports::{ExpectedIdentity, Lane, Link, LinkError, Remote};
pub use stream::{Counters, LinkState};
pub use wire::PAYLOAD_BYTES_MAX;
