//! Parses a JWT, and checks its signature and lifetime.

use api_https::oidc::credential;
use api_input::validity;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use proto::codes::Code;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::{Principal, unauthenticated};
use crate::Error;

/// Maximum subject length in bytes. The subject is stored in every audit record.
const SUBJECT_BYTES_MAX: usize = 256;
/// The start of a Kubernetes ServiceAccount's name in a token.
pub(super) const SERVICE_ACCOUNT: &str = "system:serviceaccount:";

pub(super) struct Key {
    /// `kid` of a JWKS entry; PEM keys have none and are tried for every token of their algorithm.
    pub(super) id: Option<String>,
    pub(super) algorithms: Vec<Algorithm>,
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
    iss: Names,
    aud: Names,
    sub: String,
    exp: Time,
    nbf: Option<Time>,
    /// The issue time. It is ignored if it is not a number.
    #[serde(default)]
    iat: Value,
    /// Space-separated scopes (RFC 8693 §4.2), or an array, as some providers write it.
    #[serde(default)]
    scope: Value,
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
        "Ed25519" => Some(Algorithm::EdDSA),
        _ => name
            .parse()
            .ok()
            .filter(|algorithm| !AlgorithmFamily::Hmac.algorithms().contains(algorithm)),
    }
}

fn decode_part<T: DeserializeOwned>(encoded: &str) -> Option<T> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?;
    serde_json::from_slice(&json).ok()
}

/// A parsed token. Its claims are untrusted until [`Token::is_signed_by`] has returned true.
pub(super) struct Token<'t> {
    /// The signed text: header and payload.
    message: &'t str,
    payload: &'t str,
    signature: &'t str,
    algorithm: Algorithm,
    key_id: Option<String>,
    claims: Claims,
    /// The provider's access token that came with it.
    pub(super) access_token: Option<&'t str>,
}

/// The validity of a token, in seconds since 1970.
#[derive(Clone, Copy)]
pub(super) struct Lifetime {
    pub(super) issued_s: Option<u64>,
    /// The expiry, including the tolerated clock skew.
    pub(super) end_s: u64,
}

impl<'t> Token<'t> {
    pub(super) fn parse(token: &'t [u8]) -> Result<Self, Error> {
        let token = std::str::from_utf8(token).map_err(|_| malformed_error())?;
        let (token, access_token) = credential::split(token);
        let (message, signature) = token.rsplit_once('.').ok_or_else(malformed_error)?;
        let (header, payload) = message.split_once('.').ok_or_else(malformed_error)?;
        let header: Header = decode_part(header).ok_or_else(malformed_error)?;
        if !header.crit.is_null() {
            return Err(unauthenticated(
                "the token needs an extension that is not supported here (`crit`)",
            ));
        }
        let algorithm = algorithm_of(&header.alg)
            .ok_or_else(|| unauthenticated("the token is not signed with EdDSA, ES256, ES384 or RSA"))?;
        let claims = decode_part(payload)
            .ok_or_else(|| unauthenticated("the token is malformed, or lacks one of exp, sub, iss and aud"))?;
        Ok(Self {
            message,
            payload,
            signature,
            algorithm,
            key_id: header.kid,
            claims,
            access_token,
        })
    }

    /// Returns all claims.
    pub(super) fn claims(&self) -> Result<Value, Error> {
        decode_part(self.payload).ok_or_else(malformed_error)
    }

    pub(super) fn subject(&self) -> &str {
        &self.claims.sub
    }

    /// Returns the words of the `scope` claim. A claim of another type has none.
    pub(super) fn scope_words(&self) -> impl Iterator<Item = &str> {
        let texts = match &self.claims.scope {
            Value::Array(items) => items.as_slice(),
            single => std::slice::from_ref(single),
        };
        texts
            .iter()
            .filter_map(Value::as_str)
            .flat_map(str::split_ascii_whitespace)
    }

    pub(super) fn has_issuer(&self, issuer: &str) -> bool {
        self.claims.iss.contains(issuer)
    }

    pub(super) fn has_audience(&self, audience: &str) -> bool {
        self.claims.aud.contains(audience)
    }

    pub(super) fn is_of_service_account(&self) -> bool {
        self.claims.sub.starts_with(SERVICE_ACCOUNT)
    }

    fn names(&self, key: &Key) -> bool {
        let id_matches = match (&self.key_id, &key.id) {
            (Some(wanted), Some(id)) => wanted == id,
            _ => true,
        };
        key.algorithms.contains(&self.algorithm) && id_matches
    }

    /// Returns true if one of the keys has the token's algorithm and key id.
    pub(super) fn names_one_of(&self, keys: &[Key]) -> bool {
        keys.iter().any(|key| self.names(key))
    }

    pub(super) fn is_signed_by(&self, keys: &[Key]) -> bool {
        keys.iter().filter(|key| self.names(key)).any(|key| {
            jsonwebtoken::crypto::verify(self.signature, self.message.as_bytes(), &key.key, self.algorithm)
                .unwrap_or(false)
        })
    }

    /// Returns the principal of a token whose signature is valid, if `now_s` is in its lifetime.
    /// The refusal of an expired token names that principal.
    pub(super) fn principal_at(
        &self,
        leeway_s: u64,
        now_s: u64,
        resolve: impl FnOnce(Lifetime) -> Result<Principal, Error>,
    ) -> Result<Principal, Error> {
        let error = match self.lifetime(leeway_s, now_s) {
            Ok(lifetime) => return resolve(lifetime),
            Err(error) => error,
        };

        let ended = Lifetime {
            issued_s: None,
            end_s: 0,
        };
        Err(match resolve(ended) {
            Ok(holder) => holder.name_in(error),
            Err(_) => error,
        })
    }

    /// Returns the token's lifetime, if `now_s` is in it.
    pub(super) fn lifetime(&self, leeway_s: u64, now_s: u64) -> Result<Lifetime, Error> {
        let claims = &self.claims;
        let expires_s = claims.exp.seconds();
        let end_s = expires_s.saturating_add(leeway_s);
        if end_s <= now_s {
            return Err(expired_error(expires_s, now_s));
        }
        if let Some(begin_s) = claims.nbf.map(Time::seconds)
            && begin_s > now_s.saturating_add(leeway_s)
        {
            return Err(not_yet_valid_error(begin_s, now_s));
        }
        // A time after the expiry, such as one in milliseconds, would escape every revocation.
        // The choice must not depend on the clock, or a revoked token could become valid again.
        let issued_s = [Time::deserialize(&claims.iat).ok(), claims.nbf]
            .into_iter()
            .flatten()
            .map(Time::seconds)
            .find(|issued_s| *issued_s <= expires_s);
        Ok(Lifetime { issued_s, end_s })
    }
}

/// Refuses a subject that cannot name a caller.
pub(super) fn check_subject(subject: &str) -> Result<(), Error> {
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
    Ok(())
}

fn malformed_error() -> Error {
    unauthenticated("the token is malformed")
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
