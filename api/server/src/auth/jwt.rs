//! Verifies the tokens of the mesh's own issuer, which carry their scopes.

use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use statemachine::MeshId;

use super::{
    InvalidAuth, JwtConfig, Principal, Proof,
    grant::Grant,
    jwks,
    token::{Key, Lifetime, Token, check_subject},
    unauthenticated,
};
use crate::Error;

/// Checks tokens of one issuer for one mesh.
pub(super) struct Verifier {
    mesh: MeshId,
    issuer: String,
    keys: Vec<Key>,
    leeway_s: u64,
}

impl Verifier {
    pub(super) fn new(mesh: &MeshId, config: &JwtConfig) -> Result<Self, InvalidAuth> {
        let mut keys = Vec::new();
        for (file, pem) in &config.pem_keys {
            keys.extend(pem_keys(pem).map_err(|why| InvalidAuth::Key {
                file: file.clone(),
                why,
            })?);
        }
        if let Some((file, text)) = &config.jwks {
            let key_set = jwks::read(text).map_err(|why| InvalidAuth::Key {
                file: file.clone(),
                why,
            })?;
            if !key_set.ignored.is_empty() {
                let ignored = key_set.ignored.join("; ");
                tracing::info!(file, ignored, "ignored JWKS keys that cannot verify tokens");
            }
            keys.extend(key_set.usable);
        }
        if keys.is_empty() || config.issuer.is_empty() {
            return Err(InvalidAuth::NoKeys);
        }
        Ok(Self {
            mesh: mesh.clone(),
            issuer: config.issuer.clone(),
            keys,
            leeway_s: config.leeway_s,
        })
    }

    /// Returns true if the token names this issuer.
    pub(super) fn has_issued(&self, token: &Token<'_>) -> bool {
        token.has_issuer(&self.issuer)
    }

    /// Verifies a token that names this issuer, and returns its principal.
    ///
    /// # Errors
    /// `unauthenticated` or `credential_expired`.
    pub(super) fn verify(&self, token: &Token<'_>, now_s: u64) -> Result<Principal, Error> {
        if token.access_token.is_some() || !token.is_signed_by(&self.keys) {
            return Err(unauthenticated("the token is not signed by a trusted key"));
        }
        if !token.has_audience(self.mesh.as_str()) {
            return Err(unauthenticated("the token is for another mesh"));
        }
        token.principal_at(self.leeway_s, now_s, |lifetime| self.principal(token, lifetime))
    }

    fn principal(&self, token: &Token<'_>, Lifetime { issued_s, end_s }: Lifetime) -> Result<Principal, Error> {
        let subject = token.subject();
        check_subject(subject)?;
        let grant = Grant::resolve(&self.mesh, subject, token.scope_words()).map_err(unauthenticated)?;
        Ok(grant.into_principal(subject.to_owned(), Proof::Jwt, issued_s, Some(end_s)))
    }
}

/// Parses all keys of a PEM file. During a key rotation it holds both old and new keys.
fn pem_keys(file: &[u8]) -> Result<Vec<Key>, String> {
    let blocks = api_input::pem::public_keys(file).map_err(|problem| problem.to_string())?;
    let keys = blocks.iter().map(|(line, pem)| {
        let invalid = || format!("line {line}: not a public key of Ed25519, P-256 or RSA");
        pem_key(pem.as_bytes()).ok_or_else(invalid)
    });
    keys.collect()
}

fn pem_key(pem: &[u8]) -> Option<Key> {
    let key = |algorithms: &[Algorithm], key| Key {
        id: None,
        algorithms: algorithms.to_vec(),
        key,
    };
    DecodingKey::from_ed_pem(pem)
        .map(|found| key(&[Algorithm::EdDSA], found))
        .or_else(|_| DecodingKey::from_ec_pem(pem).map(|found| key(&[Algorithm::ES256], found)))
        .or_else(|_| DecodingKey::from_rsa_pem(pem).map(|found| key(AlgorithmFamily::Rsa.algorithms(), found)))
        .ok()
}
