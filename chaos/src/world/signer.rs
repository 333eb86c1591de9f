//! Signatures without cryptography: a hash of the message, and the signer's name in place of a certificate.

use controllers::{Signed, Signer, SignerError};
use replication::fencing::{Signature, Validity};
use statemachine::{ClusterId, NodeId, audit::request_hash};

/// The keys of a simulated node.
pub(crate) struct SimKeys {
    pub cluster: &'static str,
    pub node: NodeId,
}

impl Signer for SimKeys {
    fn sign(&self, message: &[u8]) -> Result<Signed, SignerError> {
        Ok(Signed {
            certificate: self.node.0.to_be_bytes().to_vec(),
            intermediates: Vec::new(),
            signature: request_hash(&[message]).0.to_vec(),
        })
    }
}

impl node::Keys for SimKeys {
    fn validity(&self) -> Option<Validity> {
        None
    }

    fn sign(&self, message: &[u8]) -> Result<Signature, String> {
        Ok(Signature {
            certificates: vec![self.cluster.into()],
            bytes: request_hash(&[self.cluster.as_bytes(), message]).0.to_vec(),
        })
    }

    fn verify(&self, message: &[u8], signature: &Signature) -> Result<ClusterId, String> {
        let cluster = signature.certificates.concat();
        if signature.bytes != request_hash(&[&cluster, message]).0 {
            return Err("the signature does not match the message".to_owned());
        }
        ClusterId::new(&String::from_utf8_lossy(&cluster)).map_err(|error| error.to_string())
    }
}
