//! The node-to-node protocol: custom frames over the byte streams of [`env`](crate::env).
//!
//! A node keeps three connections to each other node, to avoid head-of-line blocking. One carries appends, one carries
//! heartbeats, votes and read indexes, and one carries snapshots. A connection starts with a hello that names the mesh,
//! the cluster and both nodes. The dialler's certificate must match the node that it claims to be, in this cluster, and
//! that node must not be removed. Both sides report the incarnation of their data directory, and reject a stale copy.
//!
//! A sender that this node does not know as a member may only request to join, until it proves its membership
//! (`vouch`). The proof exists because this node's own membership may be outdated.
//!
//! This module has the protocol and the dialling side. `server` is the accepting side.

pub(crate) mod conn;
pub(crate) mod frame;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod fuzz;
#[cfg(test)]
mod golden;
pub(crate) mod identity;
pub(crate) mod incarnation;
pub(crate) mod join;
pub(crate) mod keys;
pub(crate) mod link;
pub(crate) mod message;
pub(crate) mod pace;
pub(crate) mod pins;
pub(crate) mod pool;
pub(crate) mod refused_by;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;
pub(crate) mod transfer;
pub(crate) mod version;
pub(crate) mod vouch;

use std::time::Duration;

pub use identity::{Identity, RefusalCode, RefusalCounters};
pub use join::{JoinError, JoinRequest};
pub use message::JoinRefusal;

/// Limits and deadlines of the transport.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum bytes of one frame.
    pub frame_bytes: usize,
    /// Maximum number of frames queued for sending on one connection.
    pub outgoing_frames: usize,
    /// Maximum number of append requests in flight to one follower.
    pub appends_in_flight: usize,
    /// Maximum number of concurrent requests per connection, excluding appends.
    pub requests_in_flight: usize,
    /// Maximum number of accepted connections.
    pub connections: usize,
    /// Timeout from dialling until the response to the hello.
    pub connect_timeout: Duration,
    /// Timeout of a vote, read index or append request.
    pub request_timeout: Duration,
    /// Rate limit of a snapshot transfer to one node, in bytes per second. Transfers compete with clients for CPU and
    /// disk.
    pub snapshot_bytes_per_s: u64,
    /// Timeout for acknowledging one snapshot chunk.
    pub chunk_timeout: Duration,
    /// Timeout for verifying and installing a fully received snapshot.
    pub install_timeout: Duration,
    /// Timeout for writing to a connection.
    pub write_timeout: Duration,
    /// Idle time after which a connection is closed.
    pub idle_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            frame_bytes: 16 << 20,
            outgoing_frames: 256,
            appends_in_flight: 64,
            requests_in_flight: 64,
            connections: 256,
            connect_timeout: Duration::from_secs(3),
            request_timeout: Duration::from_secs(1),
            snapshot_bytes_per_s: 32 << 20,
            chunk_timeout: Duration::from_secs(10),
            install_timeout: Duration::from_secs(120),
            write_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(300),
        }
    }
}

/// Why a request to another node failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NetError {
    /// No connection could be established.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The request timed out.
    #[error("no answer in time")]
    Timeout,
    /// The connection broke while the request was in flight.
    #[error("connection lost: {0}")]
    Lost(String),
    /// The other side refused the connection.
    #[error("refused ({code}): {detail}")]
    Refused { code: RefusalCode, detail: String },
    /// The other side violated the protocol.
    #[error("protocol error: {0}")]
    Protocol(String),
    /// The other side returned an error.
    #[error("the other node returned an error: {0}")]
    Remote(String),
}
