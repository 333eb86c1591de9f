//! The server's interface to replication and failover.

use std::time::Duration;

use futures::future::BoxFuture;
use proto::{link::Envelope, v1};
use raft::env::PeerIdentity;
use statemachine::{ClusterId, NodeId, Origin, Rejection};
use tokio::time::Instant;

/// The result of a call. The outer error means that this node cannot serve it now, the inner one that a rule refuses it.
pub type Reply<'a, T> = BoxFuture<'a, Result<Result<T, Rejection>, raft::Error>>;

/// Replication and failover, as this node takes part in them.
pub trait Replication: Send + Sync + 'static {
    /// Serves one call on the link. The error is the reason why the sender is refused, such as a missing attestation.
    fn exchange(
        &self,
        from: LinkSender,
        request: Envelope,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Envelope, String>>;

    /// Returns the addresses (`host:port`) from which this cluster gets its first copy; empty if it founded the mesh.
    fn follows(&self) -> Vec<String>;

    /// Returns roles and lag. A node that cannot reach its leader returns its own view.
    fn status(&self, deadline: Instant) -> BoxFuture<'_, v1::ReplicationStatus>;

    /// Returns roles and lag as this node sees them. Only a leader has contact with the other clusters.
    fn local_status(&self) -> v1::ReplicationStatus;

    /// Returns the time since this node last knew that it had all writes of the active cluster, if it ever did.
    fn staleness(&self) -> Option<Duration>;

    /// Returns the lowest feature level among the nodes of each other cluster that is in contact.
    fn feature_levels(&self) -> Vec<(ClusterId, u32)>;

    /// Checks a planned failover on the active cluster's leader. Changes nothing.
    ///
    /// The target passes `credential` to [`crate::Authenticator::check_admin`]. It is secret, and `None` if the caller has
    /// none that another cluster could check.
    fn preflight(
        &self,
        target: FailoverTarget,
        credential: Option<Vec<u8>>,
        deadline: Instant,
    ) -> Reply<'_, Assessment>;

    /// Makes this cluster active in an emergency, or checks that in a dry run. Called on this cluster's leader.
    fn take_over(&self, request: TakeOver, deadline: Instant) -> Reply<'_, Assessment>;

    /// Starts to seed this cluster again. Called on its leader.
    fn reseed(&self, deadline: Instant) -> Reply<'_, ()>;

    /// Returns `items`, `next_cursor` and `unreachable` of one page. The limit is at least 1.
    fn tail(&self, request: v1::ListTailRequest, deadline: Instant) -> Reply<'_, v1::ListTailResponse>;

    /// Returns the signed hand-over, if this cluster has committed one that its successor may still lack.
    fn hand_over(&self, deadline: Instant) -> Reply<'_, Option<v1::HandOver>>;

    /// Verifies and applies a signed hand-over. Called on this cluster's leader.
    fn deliver(&self, signed: Vec<u8>, deadline: Instant) -> Reply<'_, ()>;
}

/// A node of this mesh that calls on the link, as its valid certificate names it.
#[derive(Debug, Clone)]
pub struct LinkSender {
    /// Its cluster, which may be this one.
    pub cluster: ClusterId,
    /// Its number in that cluster.
    pub node: NodeId,
    /// Its certificate.
    pub identity: PeerIdentity,
    /// `h3` or `h2`.
    pub transport: &'static str,
}

/// The cluster that a planned failover should make active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailoverTarget {
    /// This cluster.
    Named(ClusterId),
    /// The ready passive cluster with the lowest priority number.
    Preferred,
}

/// An emergency promotion. The server has checked confirmation, endorsements and retries.
#[derive(Debug, Clone)]
pub struct TakeOver {
    /// The caller, with the idempotency key, for the `Seize` command.
    pub origin: Origin,
    /// True if writes may be cut off.
    pub allow_data_loss: bool,
    /// True if the operator overrides the lease.
    pub manual: bool,
    /// True if nothing may change.
    pub dry_run: bool,
}

/// The checks of a failover.
#[derive(Debug, Clone)]
pub struct Assessment {
    /// The cluster that takes over.
    pub to: ClusterId,
    /// `revision`, `checks`, `loss`, `notes` and `epoch`. The server fills in the other fields.
    pub preview: v1::Preview,
    /// The first failed check.
    pub refusal: Option<Rejection>,
}
