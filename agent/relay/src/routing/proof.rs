//! The header `Mesh-Proof`, by which a receiver tells a peer's request from a client's imitation.
//!
//! All agents and proxies of a namespace get one key from the mesh. A proof is the HMAC of its receiver's id, so a process
//! that gets a request by mistake learns nothing that another peer would accept.
//!
//! With that key comes a public one, which verifies the permits that the mesh signs for operators.

use std::{collections::BTreeMap, fmt::Write as _};

use api_client::{Client, Result};
use aws_lc_rs::{constant_time::verify_slices_are_equal, hmac};
use http::HeaderValue;
use parking_lot::Mutex;
use proto::v1::GetForwardingKeyRequest;

const KEPT_MAX: usize = 16_384;

#[derive(Default)]
pub(super) struct Proofs(Mutex<Option<Signer>>);

struct Signer {
    key: hmac::Key,
    /// Empty if the nodes are of release 0.5.0.
    permit_key: Vec<u8>,
    /// The proofs by receiver, so that no request computes one.
    kept: BTreeMap<String, HeaderValue>,
}

impl Signer {
    fn proof_for(&mut self, peer: &str) -> Option<&HeaderValue> {
        if !self.kept.contains_key(peer) {
            let mut hex = String::new();
            for byte in hmac::sign(&self.key, peer.as_bytes()).as_ref() {
                write!(hex, "{byte:02x}").ok()?;
            }
            let mut proof = HeaderValue::try_from(hex).ok()?;
            proof.set_sensitive(true);

            if self.kept.len() >= KEPT_MAX {
                self.kept.clear();
            }
            self.kept.insert(peer.to_owned(), proof);
        }
        self.kept.get(peer)
    }
}

impl Proofs {
    /// Asks the mesh for the key. After an error, the last key stays in use.
    pub async fn fetch_key(&self, client: &Client, namespace: &str) -> Result<()> {
        let request = GetForwardingKeyRequest { id: namespace.into() };
        let response = client.get_forwarding_key(request).await;
        let context = format!("; forwarding requests needs the key of {namespace}");
        let keys = response.map_err(|error| error.with_detail(&context))?.message;
        self.set_keys(&keys.key, keys.permit_key);
        Ok(())
    }

    fn set_keys(&self, key: &[u8], permit_key: Vec<u8>) {
        *self.0.lock() = Some(Signer {
            key: hmac::Key::new(hmac::HMAC_SHA256, key),
            permit_key,
            kept: BTreeMap::new(),
        });
    }

    pub fn has_key(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Returns the public key of the mesh's permits; empty without one.
    pub fn permit_key(&self) -> Vec<u8> {
        let signer = self.0.lock();
        signer
            .as_ref()
            .map(|signer| signer.permit_key.clone())
            .unwrap_or_default()
    }

    /// Returns the proof for a request to a peer; `None` without a key.
    pub fn proof_for(&self, peer: &str) -> Option<HeaderValue> {
        self.0.lock().as_mut()?.proof_for(peer).cloned()
    }

    /// Returns true if a request to this peer comes from another one. Without a key, no request is believed.
    pub fn accepts(&self, own_id: &str, given: Option<&HeaderValue>) -> bool {
        let mut signer = self.0.lock();
        let Some(signer) = signer.as_mut() else { return false };
        let pair = signer.proof_for(own_id).zip(given);
        pair.is_some_and(|(expected, given)| verify_slices_are_equal(expected.as_bytes(), given.as_bytes()).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_the_hmac_of_its_receiver_and_fits_no_other() {
        let proofs = Proofs::default();
        assert!(!proofs.accepts("a", None));
        assert!(!proofs.accepts("a", Some(&HeaderValue::from_static(""))));

        // Test case 2 of RFC 4231.
        proofs.set_keys(b"Jefe", Vec::new());
        let receiver = "what do ya want for nothing?";
        let proof = proofs.proof_for(receiver).unwrap();
        assert_eq!(
            proof,
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
        assert!(proofs.accepts(receiver, Some(&proof)));
        assert!(!proofs.accepts(receiver, None));
        assert!(!proofs.accepts("a", Some(&proof)));
    }
}
