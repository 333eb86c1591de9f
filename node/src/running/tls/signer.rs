//! Signs audit checkpoints with the node's key.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use bytes::Bytes;
use controllers::{Signed, Signer, SignerError};
use statemachine::cluster::MemberKey;

use super::{Certificates, expiry};

/// The key of a node's certificate, as a signer.
pub(super) struct NodeKey {
    leaf: Bytes,
    key: EcdsaKeyPair,
    member_key: MemberKey,
}

impl NodeKey {
    /// Takes a P-256 key in PKCS #8 or SEC1.
    pub(super) fn new(leaf: &[u8], der: &[u8]) -> Result<Self, String> {
        let key = EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_ASN1_SIGNING, der).map_err(|_| {
            "cannot use the key: it is not ECDSA P-256, which signatures of the audit trail need. Make one with \
             `meshkit-node certs node` or `openssl ecparam -name prime256v1 -genkey`"
        })?;
        Ok(Self {
            leaf: Bytes::copy_from_slice(leaf),
            key,
            member_key: expiry::member_key(leaf)?,
        })
    }

    /// Returns an ECDSA P-256 signature with SHA-256, in ASN.1.
    pub(super) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, String> {
        let signature = self.key.sign(&SystemRandom::new(), message);
        Ok(signature.map_err(|error| error.to_string())?.as_ref().to_vec())
    }

    /// Returns the key as the cluster records it.
    pub(super) fn member_key(&self) -> MemberKey {
        self.member_key
    }
}

impl Signer for Certificates {
    fn sign(&self, message: &[u8]) -> Result<Signed, SignerError> {
        // Take the certificate and the key from the same version of the files.
        let current = self.current();
        Ok(Signed {
            certificate: current.signer.leaf.to_vec(),
            signature: current.signer.sign(message).map_err(SignerError)?,
        })
    }

    fn member_key(&self) -> Option<MemberKey> {
        Some(self.current().signer.member_key())
    }
}
