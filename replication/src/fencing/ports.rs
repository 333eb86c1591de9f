//! The parts of a node that fencing and failover depend on.

use futures::future::BoxFuture;
use statemachine::ClusterId;

use crate::wire::fencing::{Signature, Validity};

/// Facts and services of the local node that consensus does not provide.
pub trait Host: Send + Sync + 'static {
    /// Returns the size of the state store on disk, if it is known. Must not block.
    fn state_bytes(&self) -> Option<u64>;

    /// Returns the validity of this node's certificate. A simulated node has none.
    fn certificate(&self) -> Option<Validity>;

    /// Checks that this cluster accepts `credential` as an administrator's. The credential is a secret.
    ///
    /// # Errors
    /// The credential is refused. The error gives the reason.
    fn check_credential(&self, credential: Vec<u8>) -> BoxFuture<'_, Result<(), String>>;

    /// Counts the live data-plane peers by their last report about `cluster`. Only the active cluster's leader knows.
    fn peer_reach(&self, cluster: &ClusterId) -> PeerReach;

    /// Signs a message with this node's key. The result holds everything that [`Host::verify`] needs.
    ///
    /// # Errors
    /// The key cannot be used.
    fn sign(&self, message: &[u8]) -> Result<Signature, String>;

    /// Verifies a signature and returns the cluster of the signing node.
    ///
    /// # Errors
    /// The signature is wrong, or the certificate is not a valid node certificate of this mesh.
    fn verify(&self, message: &[u8], signature: &Signature) -> Result<ClusterId, String>;
}

/// Data-plane peers, counted by their reports about one cluster.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct PeerReach {
    /// Peers that reach the cluster.
    pub reachable: u64,
    /// Peers that tried and failed.
    pub unreachable: u64,
    /// Peers that report nothing about it.
    pub unknown: u64,
}
