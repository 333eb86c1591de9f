//! The bearer token of one joined process: `mkp_<peer id>.<key in base64url>`.
//!
//! The key is derived from the process's nonce, so a repeated join returns the same token. The state stores only its hash.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{HeaderMap, header};
use proto::codes::Code;
use statemachine::{Hash, MeshId, MeshState, PeerId, ServiceId, audit::request_hash};

use super::{Principal, Proof, bearer_token};
use crate::Error;

pub(super) const PREFIX: &str = "mkp_";

/// A peer secret. It has no `Debug` or `Display`, to keep it out of logs.
pub(crate) struct PeerSecret {
    peer: PeerId,
    key: [u8; 32],
}

impl PeerSecret {
    pub(crate) fn derive(mesh: &MeshId, peer: PeerId, nonce: &[u8; 32]) -> Self {
        let (mesh, id) = (mesh.as_str().as_bytes(), peer.as_str().as_bytes());
        let Hash(key) = request_hash(&[b"meshkit-peer-secret", mesh, id, nonce]);
        Self { peer, key }
    }

    /// Returns the secret if it is the request's only bearer token.
    ///
    /// # Errors
    /// `unauthenticated`, if the token has the prefix but is malformed.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Option<Self>, Error> {
        let mut values = headers.get_all(header::AUTHORIZATION).iter();
        let (Some(value), None) = (values.next(), values.next()) else {
            return Ok(None);
        };
        let body = bearer_token(value.as_bytes()).and_then(|token| token.strip_prefix(PREFIX.as_bytes()));
        body.map(|body| Self::parse(body).ok_or_else(invalid_secret_error))
            .transpose()
    }

    fn parse(body: &[u8]) -> Option<Self> {
        let (peer, key) = std::str::from_utf8(body).ok()?.rsplit_once('.')?;
        Some(Self {
            peer: PeerId::new(peer).ok()?,
            key: BASE64_URL_SAFE_NO_PAD.decode(key).ok()?.try_into().ok()?,
        })
    }

    pub(crate) fn token(&self) -> String {
        format!("{PREFIX}{}.{}", self.peer, BASE64_URL_SAFE_NO_PAD.encode(self.key))
    }

    /// Returns the hash that the peer's record stores.
    pub(crate) fn hash(&self) -> Hash {
        request_hash(&[b"meshkit-peer-secret-hash", &self.key])
    }

    /// Returns the principal that the secret claims to be. [`check`] verifies the claim.
    pub(crate) fn claimed_principal(&self, mesh: &MeshId) -> Principal {
        Principal {
            peer: Some(self.peer.clone()),
            secret_hash: Some(self.hash()),
            ..Principal::new(format!("spiffe://{mesh}/peer/{}", self.peer), Proof::PeerSecret)
        }
    }
}

/// Checks that the caller's secret is the valid one of its peer.
pub(crate) fn check(mesh: &MeshState, principal: &Principal) -> Result<(), Error> {
    verified_service(mesh, principal)
        .map(drop)
        .ok_or_else(invalid_secret_error)
}

/// Returns the service that the caller has joined, if its secret is the valid one of its peer.
pub(crate) fn verified_service<'a>(mesh: &'a MeshState, principal: &Principal) -> Option<&'a ServiceId> {
    let peer = principal.peer.as_ref()?;
    let hash = principal.secret_hash?;
    let joined = mesh.peer(peer)?.joined.as_ref()?;

    // This comparison takes constant time, which the state's own check does not.
    let is_stored = verify_slices_are_equal(&joined.secret_hash?.0, &hash.0).is_ok();
    (is_stored && mesh.accepts_peer_secret(peer, hash)).then_some(&joined.service)
}

/// Returns one error for all causes, so that an unauthenticated caller cannot learn which peers exist.
pub(crate) fn invalid_secret_error() -> Error {
    let detail = "cannot accept the peer secret: it is wrong, or the peer has left or was replaced, removed or revoked";
    Error::new(Code::Unauthenticated, detail)
        .hint("stop serving all shards, then join again with the service's credential")
}
