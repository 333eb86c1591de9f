//! Interfaces that the node provides to the controllers.

use std::sync::Arc;

use statemachine::{ClusterId, cluster::MemberKey};

/// Returns the highest feature level that each other cluster supports, if it is in contact with this node.
pub type ClusterLevels = Arc<dyn Fn() -> Vec<(ClusterId, u32)> + Send + Sync>;

/// A signing failure.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot sign: {0}")]
pub struct SignerError(pub String);

/// Signs with the node's own key.
pub trait Signer: Send + Sync + 'static {
    /// Signs a message. Returns signature and certificate together, because the key may be replaced between two calls.
    ///
    /// # Errors
    /// The key cannot be used.
    fn sign(&self, message: &[u8]) -> Result<Signed, SignerError>;

    /// Returns the key with which the node authenticates to other nodes. `None` in a simulation.
    fn member_key(&self) -> Option<MemberKey> {
        None
    }
}

/// A signature and the certificate that verifies it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signed {
    /// The node's leaf certificate for the signing key, DER.
    pub certificate: Vec<u8>,
    /// The certificate's intermediates: their DER, concatenated.
    pub intermediates: Vec<u8>,
    /// A signature with SHA-256: ECDSA P-256 in ASN.1, or RSA PKCS #1 v1.5.
    pub signature: Vec<u8>,
}
