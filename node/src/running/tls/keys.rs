//! Signatures that a node of another cluster can verify.

use api_server::ClientCertificates;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
use replication::fencing::{Signature, Validity};
use statemachine::ClusterId;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::{Certificates, expiry};
use crate::certs::identity::{self, Identity};

/// The node's certificate and key, as failover uses them.
pub trait Keys: Send + Sync + 'static {
    /// Returns the certificate's validity period. A simulated node has none.
    fn validity(&self) -> Option<Validity>;

    /// Signs a message, so that any node of the mesh can verify it.
    fn sign(&self, message: &[u8]) -> Result<Signature, String>;

    /// Verifies a signature by a node of this mesh, and returns that node's cluster.
    fn verify(&self, message: &[u8], signature: &Signature) -> Result<ClusterId, String>;
}

impl Keys for Certificates {
    fn validity(&self) -> Option<Validity> {
        let current = self.current();
        Some(Validity {
            not_before_s: current.signer.member_key().issued_s,
            not_after_s: expiry::not_after(current.chain.first()?).ok()?.as_secs(),
        })
    }

    fn sign(&self, message: &[u8]) -> Result<Signature, String> {
        let current = self.current();
        Ok(Signature {
            certificates: current.chain.iter().map(|der| der.to_vec()).collect(),
            bytes: current.signer.sign(message)?,
        })
    }

    fn verify(&self, message: &[u8], signature: &Signature) -> Result<ClusterId, String> {
        let leaf = signature
            .certificates
            .first()
            .ok_or("the signature has no certificate")?;
        let uri = identity::spiffe_id(leaf)?;
        if !self.trusts(&uri, &signature.certificates) {
            return Err("the signer's certificate has expired, or no authority in `tls.ca_file` signed it".to_owned());
        }
        let cluster = match Identity::parse(&uri) {
            Some(Identity::Node { mesh, cluster, .. }) if mesh == self.own.mesh() => cluster,
            _ => return Err(format!("the signer {uri} is not a node of this mesh")),
        };
        let (_, leaf) = X509Certificate::from_der(leaf).map_err(|error| error.to_string())?;
        let key = &leaf.public_key().subject_public_key.data;
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key)
            .verify(message, &signature.bytes)
            .or_else(|_| UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, key).verify(message, &signature.bytes))
            .map_err(|_| "the signature does not match the message")?;
        ClusterId::new(&cluster).map_err(|error| error.to_string())
    }
}
