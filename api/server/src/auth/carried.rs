//! The caller's credential in a forwarded request, which the receiving node verifies itself.
//!
//! Tokens and cookies stay in the request unchanged. Only the forwarding member sees a client certificate, in the TLS
//! handshake, so it adds the chain in a header.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{HeaderMap, HeaderValue, header};
use proto::methods::Scope;
use raft::env::PeerIdentity;

use super::{Authenticator, Principal, Proof, unauthenticated};
use crate::Error;

/// The header with a client's certificate chain: its name, then each certificate, DER in base64url, leaf first.
pub(crate) const CERTIFICATE: &str = "mesh-forwarded-certificate";

/// The prefix of a [`credential`] that is a certificate chain.
const CERTIFICATE_SCHEME: &[u8] = b"Certificate ";

/// Maximum number of certificates in a chain.
const CHAIN_MAX: usize = 8;

/// Verifies certificates of clients that are connected to another node.
pub trait ClientCertificates: Send + Sync + 'static {
    /// Returns true if a trusted authority signed the chain, its leaf names `uri`, and it is valid now.
    fn trusts(&self, uri: &str, chain: &[Vec<u8>]) -> bool;

    /// Returns the issue time of a certificate (DER), in seconds since 1970.
    fn issued_s(&self, certificate: &[u8]) -> Option<u64>;
}

/// Returns true if a request with this proof may be forwarded between clusters.
///
/// A certificate chain is public, so it proves nothing unless the forwarding node is trusted. A cluster cannot check
/// that a node of another cluster is still a member there. Tokens and sessions are secrets of the caller.
pub(crate) fn can_cross_clusters(proof: Proof) -> bool {
    match proof {
        Proof::Jwt | Proof::Session | Proof::PeerSecret => true,
        Proof::Certificate | Proof::Loopback => false,
    }
}

/// Encodes a client's certificate as the header's value. Returns `None` if the result is not a valid header value.
pub(crate) fn encode(identity: &PeerIdentity) -> Option<HeaderValue> {
    let chain = std::iter::once(&identity.certificate).chain(&identity.intermediates);
    let chain = chain.filter(|certificate| !certificate.is_empty());
    let chain = chain.map(|certificate| format!(" {}", BASE64_URL_SAFE_NO_PAD.encode(certificate)));
    HeaderValue::try_from(format!("{}{}", identity.uri, chain.collect::<String>())).ok()
}

/// Returns the caller's credential for [`Authenticator::check_admin`]. Sessions are replicated and need no check.
pub(crate) fn credential(proof: Proof, headers: &HeaderMap) -> Option<Vec<u8>> {
    match proof {
        Proof::Jwt => Some(headers.get(header::AUTHORIZATION)?.as_bytes().to_vec()),
        Proof::Certificate => Some([CERTIFICATE_SCHEME, headers.get(CERTIFICATE)?.as_bytes()].concat()),
        Proof::Loopback | Proof::Session | Proof::PeerSecret => None,
    }
}

fn decode(value: &[u8]) -> Option<(String, Vec<Vec<u8>>)> {
    let mut parts = std::str::from_utf8(value).ok()?.split(' ');
    let uri = parts.next()?.to_owned();
    let chain = parts
        .take(CHAIN_MAX)
        .map(|part| BASE64_URL_SAFE_NO_PAD.decode(part).ok());
    Some((uri, chain.collect::<Option<_>>()?))
}

impl Authenticator {
    /// Verifies the credential of a forwarded request, and returns its principal. `claimed` is the principal that the
    /// forwarding member reported. Sessions are not handled here.
    ///
    /// # Errors
    /// As [`Authenticator::authenticate`].
    pub(crate) fn verify_forwarded(
        &self,
        claimed: &Principal,
        headers: &HeaderMap,
        now_s: u64,
    ) -> Result<Arc<Principal>, Error> {
        let rules = self.rules.load();
        let missing = || unauthenticated("the forwarding node sent no credential of the caller");
        match claimed.proof {
            Proof::Jwt => {
                let token = headers.get(header::AUTHORIZATION).ok_or_else(missing)?;
                rules.verify_bearer(token.as_bytes(), now_s)
            }
            Proof::Certificate => {
                let chain = headers.get(CERTIFICATE).ok_or_else(missing)?;
                self.verify_forwarded_chain(chain.as_bytes(), claimed.expires_s, now_s)
            }
            Proof::Loopback => rules.loopback.clone().ok_or_else(missing),
            Proof::Session | Proof::PeerSecret => Err(missing()),
        }
    }

    /// Checks that this node would accept the caller of a failover as an admin. The active cluster sends `credential`.
    ///
    /// # Errors
    /// The reason for the refusal, without the credential.
    pub async fn check_admin(&self, credential: &[u8], now_s: u64) -> Result<(), String> {
        self.consult_provider(credential, now_s).await;
        let principal = match credential.strip_prefix(CERTIFICATE_SCHEME) {
            Some(chain) => self.verify_forwarded_chain(chain, None, now_s),
            None => self.rules.load().verify_bearer(credential, now_s),
        };
        let accepted = principal.and_then(|principal| principal.require(Scope::Admin));
        accepted.map_err(|error| error.problem().detail.clone())
    }

    fn verify_forwarded_chain(
        &self,
        value: &[u8],
        expires_s: Option<u64>,
        now_s: u64,
    ) -> Result<Arc<Principal>, Error> {
        let (uri, chain) = decode(value).ok_or_else(|| unauthenticated("cannot decode the caller's certificate"))?;
        // Simulated clients have no certificate chain.
        let trusted = self
            .clients
            .get()
            .map_or(chain.is_empty(), |clients| clients.trusts(&uri, &chain));
        if !trusted {
            return Err(unauthenticated("the caller's certificate is not trusted by the leader"));
        }
        let identity = PeerIdentity {
            issued_s: self.clients.get().and_then(|clients| clients.issued_s(chain.first()?)),
            not_after_s: expires_s.map(|end| end.saturating_sub(1)),
            ..PeerIdentity::without_certificate(uri)
        };
        self.rules.load().verify_certificate(&identity, now_s)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn certificate_chain_round_trips() {
        let identity = PeerIdentity {
            certificate: Bytes::from_static(b"leaf"),
            intermediates: vec![Bytes::from_static(b"one"), Bytes::from_static(b"two")],
            ..PeerIdentity::without_certificate("spiffe://m/client/ci")
        };
        let (uri, chain) = decode(encode(&identity).unwrap().as_bytes()).unwrap();
        assert_eq!(uri, identity.uri);
        assert_eq!(chain, [b"leaf".to_vec(), b"one".to_vec(), b"two".to_vec()]);
        assert_eq!(decode(b"spiffe://m/client/ci !"), None);
    }
}
