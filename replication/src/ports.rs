//! The network between clusters, which the node or a simulation provides.

use bytes::Bytes;
use futures::future::BoxFuture;
use raft::env::Transport;
use statemachine::ClusterId;
use tokio::time::Instant;

/// The identity that the far side has to prove with its certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpectedIdentity {
    /// A node of this cluster.
    Cluster(ClusterId),
    /// A node of any cluster of the mesh.
    AnyCluster,
    /// The mesh's witness.
    Witness,
}

/// Traffic class. Each has its own connection, so that lease renewals never queue behind data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Small, urgent messages.
    Control,
    /// Units, seeds and tails.
    Bulk,
}

/// The destination of a call.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Remote {
    /// `host:port` of an API listener or of the witness.
    pub address: String,
    /// The identity expected there.
    pub expect: ExpectedIdentity,
    /// The traffic class.
    pub lane: Lane,
}

/// Failure of a call. The text is shown to operators.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// There was no connection, or no response before the deadline.
    #[error("{0}")]
    Unreachable(String),
    /// One side refused the other's certificate, identity or attestation. The text names the remedy.
    #[error("{0}")]
    Refused(String),
}

/// Unary calls to other clusters and to the witness.
pub trait Link: Send + Sync + 'static {
    /// Sends a payload and returns the response's payload. Dropping the future cancels the call.
    fn call<'a>(&'a self, to: &'a Remote, payload: Bytes, deadline: Instant)
    -> BoxFuture<'a, Result<Bytes, LinkError>>;

    /// Returns the transport of the last successful call to an address.
    fn transport(&self, _address: &str) -> Option<Transport> {
        None
    }
}
