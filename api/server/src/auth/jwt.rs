//! JWT verification: signing keys and required claims.

use api_input::validity;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, DecodingKey};
use proto::{codes::Code, methods::Scope};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use statemachine::MeshId;

use super::{InvalidAuth, JwtConfig, Principal, Proof, grant::Grant, jwks, unauthenticated};
use crate::Error;

/// Maximum subject length in bytes. The subject is stored in every audit record.
const SUBJECT_BYTES_MAX: usize = 256;

/// Checks tokens of one issuer for one mesh.
pub(super) struct Verifier {
    mesh: MeshId,
    issuer: String,
    keys: Vec<Key>,
    leeway_s: u64,
}

pub(super) struct Key {
    /// `kid` of a JWKS entry; PEM keys have none and are tried for every token of their algorithm.
    pub(super) id: Option<String>,
    pub(super) algorithm: Algorithm,
    pub(super) key: DecodingKey,
}

/// Members of a token's header that are used here. All others are ignored (RFC 7515 §4).
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Critical extensions (RFC 7515 §4.1.11). None is supported.
    #[serde(default)]
    crit: Value,
}

/// Claims of a token that are used here. All others are ignored (RFC 7519 §4).
#[derive(Deserialize)]
struct Claims {
    iss: Option<Names>,
    aud: Option<Names>,
    sub: Option<String>,
    exp: Option<Time>,
    nbf: Option<Time>,
    /// The issue time. It is ignored if it is not a number.
    #[serde(default)]
    iat: Value,
    /// Space-separated scopes (RFC 8693 §4.2), or an array, as some providers write it.
    #[serde(default)]
    scope: Value,
}

/// Returns the scopes in a token's claim. A claim of another type grants none.
fn scopes(claim: &Value) -> impl Iterator<Item = Scope> {
    let texts = match claim {
        Value::Array(items) => items.as_slice(),
        single => std::slice::from_ref(single),
    };
    let words = texts
        .iter()
        .filter_map(Value::as_str)
        .flat_map(str::split_ascii_whitespace);
    // Scopes of other services are ignored.
    words.filter_map(Scope::parse)
}

/// One name or several.
#[derive(Deserialize)]
#[serde(untagged)]
enum Names {
    One(String),
    Several(Vec<String>),
}

impl Names {
    fn contains(&self, wanted: &str) -> bool {
        match self {
            Self::One(name) => name == wanted,
            Self::Several(names) => names.iter().any(|name| name == wanted),
        }
    }
}

/// Seconds since 1970, which may have a fraction (RFC 7519 §2).
#[derive(Deserialize, Clone, Copy)]
#[serde(untagged)]
enum Time {
    Whole(u64),
    Fraction(f64),
}

impl Time {
    fn seconds(self) -> u64 {
        match self {
            Self::Whole(seconds) => seconds,
            Self::Fraction(seconds) => seconds as u64,
        }
    }
}

/// Returns the algorithm for an `alg` value, if it is supported.
pub(super) fn algorithm_of(name: &str) -> Option<Algorithm> {
    match name {
        // RFC 9864 names the curve instead.
        "EdDSA" | "Ed25519" => Some(Algorithm::EdDSA),
        "ES256" => Some(Algorithm::ES256),
        "RS256" => Some(Algorithm::RS256),
        _ => None,
    }
}

fn decode_part<T: DeserializeOwned>(encoded: &str) -> Option<T> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?;
    serde_json::from_slice(&json).ok()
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

    /// Verifies a token and returns its principal.
    ///
    /// # Errors
    /// `unauthenticated` or `credential_expired`.
    pub(super) fn verify(&self, token: &[u8], now_s: u64) -> Result<Principal, Error> {
        let malformed = || unauthenticated("the token is malformed");
        let token = std::str::from_utf8(token).map_err(|_| malformed())?;
        let (message, signature) = token.rsplit_once('.').ok_or_else(malformed)?;
        let (header, claims) = message.split_once('.').ok_or_else(malformed)?;
        let header: Header = decode_part(header).ok_or_else(malformed)?;
        if !header.crit.is_null() {
            return Err(unauthenticated(
                "the token needs an extension that is not supported here (`crit`)",
            ));
        }
        let algorithm = algorithm_of(&header.alg)
            .ok_or_else(|| unauthenticated("the token is not signed with EdDSA, ES256 or RS256"))?;
        let is_candidate = |key: &&Key| {
            let id_matches = match (&header.kid, &key.id) {
                (Some(wanted), Some(id)) => wanted == id,
                _ => true,
            };
            key.algorithm == algorithm && id_matches
        };
        let verifies = |key: &Key| {
            jsonwebtoken::crypto::verify(signature, message.as_bytes(), &key.key, algorithm).unwrap_or(false)
        };
        if !self.keys.iter().filter(is_candidate).any(verifies) {
            return Err(unauthenticated("the token is not signed by a trusted key"));
        }
        self.principal(decode_part(claims).ok_or_else(malformed)?, now_s)
    }

    fn principal(&self, claims: Claims, now_s: u64) -> Result<Principal, Error> {
        let (Some(issuer), Some(audience), Some(subject), Some(end)) = (claims.iss, claims.aud, claims.sub, claims.exp)
        else {
            return Err(unauthenticated("the token lacks one of exp, sub, iss and aud"));
        };
        if !issuer.contains(&self.issuer) {
            return Err(unauthenticated("the token is from another issuer"));
        }
        if !audience.contains(self.mesh.as_str()) {
            return Err(unauthenticated("the token is for another mesh"));
        }
        let expires_s = end.seconds();
        let end = expires_s.saturating_add(self.leeway_s);
        if end <= now_s {
            return Err(expired_error(expires_s, now_s));
        }
        if let Some(begin_s) = claims.nbf.map(Time::seconds)
            && begin_s > now_s.saturating_add(self.leeway_s)
        {
            return Err(not_yet_valid_error(begin_s, now_s));
        }
        if subject.is_empty() || subject.len() > SUBJECT_BYTES_MAX || subject.chars().any(char::is_control) {
            return Err(unauthenticated(
                "the token's subject is empty, too long or has control characters",
            ));
        }
        if subject.starts_with("system:") {
            return Err(unauthenticated(
                "subjects that start with `system:` are reserved for nodes",
            ));
        }
        let scopes = scopes(&claims.scope);
        let Grant { scope, peer, service } = Grant::resolve(&self.mesh, &subject, scopes).map_err(unauthenticated)?;
        // A time after the expiry, such as one in milliseconds, would escape every revocation.
        // The choice must not depend on the clock, or a revoked token could become valid again.
        let issued_s = [Time::deserialize(&claims.iat).ok(), claims.nbf]
            .into_iter()
            .flatten()
            .map(Time::seconds)
            .find(|issued_s| *issued_s <= expires_s);
        Ok(Principal {
            scope,
            peer,
            service,
            secret_hash: None,
            subject,
            proof: Proof::Jwt,
            issued_s,
            expires_s: Some(end),
            session: None,
        })
    }
}

fn expired_error(expires_s: u64, now_s: u64) -> Error {
    let when = validity::expired(expires_s, now_s);
    Error::new(
        Code::CredentialExpired,
        format!("the token {when}, by this node's clock"),
    )
    .hint(
        "get a new token from your identity provider or with `meshkit-node certs token`; if a new one is refused too, \
         this node's clock is off: ask another node, and see `mesh status` there",
    )
}

fn not_yet_valid_error(begin_s: u64, now_s: u64) -> Error {
    let when = validity::not_yet_valid(begin_s, now_s);
    Error::new(Code::Unauthenticated, format!("the token {when}, by this node's clock")).hint(
        "wait until then; if the token should be valid now, the clock of this node or of the issuer is off: ask another \
         node, and see `mesh status` there",
    )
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
    let key = |algorithm, key| Key {
        id: None,
        algorithm,
        key,
    };
    DecodingKey::from_ed_pem(pem)
        .map(|found| key(Algorithm::EdDSA, found))
        .or_else(|_| DecodingKey::from_ec_pem(pem).map(|found| key(Algorithm::ES256, found)))
        .or_else(|_| DecodingKey::from_rsa_pem(pem).map(|found| key(Algorithm::RS256, found)))
        .ok()
}
