//! Keys of the QUIC endpoint that stay the same across restarts.
//!
//! After a node is killed, its clients take seconds to time out, unless the next process sends a stateless reset (RFC
//! 9000 §10.3). A reset carries a token that only the connection's server can compute. So the token key must survive a
//! restart, and so must the key that authenticates connection ids.
//!
//! Both keys are derived from the node's private key with HKDF (RFC 5869), as §10.3.2 suggests. No further secret is
//! stored, no other node computes the same tokens, and neither key reveals the private key.

use std::sync::Arc;
use std::time::Duration;

use api_quic::quinn::EndpointConfig;
use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};
use aws_lc_rs::hmac;
use quinn_proto::HashedConnectionIdGenerator;

/// Returns the endpoint settings for this private key. They are the same in every process, and contain secrets.
///
/// # Errors
/// Key derivation fails, which is not expected.
pub(super) fn settings(private_key: &[u8]) -> Result<EndpointConfig, String> {
    let secret = Salt::new(HKDF_SHA256, b"meshkit quic endpoint").extract(private_key);
    let resets = derive_key::<32>(&secret, b"stateless reset")?;
    let ids = u64::from_be_bytes(derive_key(&secret, b"connection ids")?);
    let mut settings = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &resets)));
    settings.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)));
    // After a restart all clients need a reset at once, and the default allows 50 a second. A reset cannot amplify
    // traffic: only a packet with a valid connection id gets one, and the reset is smaller than that packet.
    settings.min_reset_interval(Duration::ZERO);
    Ok(settings)
}

fn derive_key<const N: usize>(secret: &Prk, purpose: &[u8]) -> Result<[u8; N], String> {
    let mut key = [0; N];
    let filled = secret
        .expand(&[purpose], Length(N))
        .and_then(|output| output.fill(&mut key));
    filled.map_err(|_| "cannot derive the keys of the QUIC endpoint".to_owned())?;
    Ok(key)
}

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(private_key: &[u8]) -> ([u8; 32], [u8; 8]) {
        let secret = Salt::new(HKDF_SHA256, b"meshkit quic endpoint").extract(private_key);
        let resets = derive_key(&secret, b"stateless reset").unwrap();
        (resets, derive_key(&secret, b"connection ids").unwrap())
    }

    #[test]
    fn keys_follow_from_the_private_key_alone_and_differ_by_purpose() {
        let (resets, ids) = keys(b"one");
        assert_eq!((resets, ids), keys(b"one"));
        let (other_resets, other_ids) = keys(b"other");
        assert!(resets != other_resets && ids != other_ids);
        assert!(!resets.starts_with(&ids));
        assert!(settings(b"one").is_ok());
    }
}
