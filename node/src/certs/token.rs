//! Tokens: JWTs signed offline, for development and for meshes without an identity provider.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use api_input::duration::{self, ParseError};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, RsaKeyPair};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PKCS_RSA_SHA256};
use serde::Serialize;

use super::identity::Identity;
use super::{Error, files};

/// The scope to act as the peer that the subject names.
pub const PEER: &str = "mesh.peer";

/// The scope that joins peers to the service that the subject names.
pub const JOIN: &str = "mesh.join";

/// A new key to sign tokens with, PEM.
#[derive(Debug)]
pub struct NewKey {
    /// The private key. It can sign a token for any subject and scope.
    pub private: String,
    /// The public key, for `auth.key_files`.
    pub public: String,
}

/// Creates a signing key.
pub fn new_key() -> Result<NewKey, Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(Error::crypto("making a signing key"))?;
    Ok(NewKey {
        private: key.serialize_pem(),
        public: key.public_key_pem(),
    })
}

/// The claims of a token.
#[derive(Clone, Debug)]
pub struct Claims {
    /// `sub`: the principal.
    pub subject: String,
    /// Space-separated scopes.
    pub scopes: Vec<String>,
    /// The token's lifetime.
    pub ttl: Duration,
    /// `iss`: must match the nodes' `auth.issuer`.
    pub issuer: String,
    /// `aud`: the mesh's id.
    pub mesh: String,
    /// `kid`: the key's id in the nodes' JWKS file. Omitted if empty.
    pub key_id: String,
}

impl Claims {
    /// Returns claims with only `mesh.peer`: heartbeats, acknowledgements and a watch of the peer's own shards.
    pub fn for_peer(mesh: &str, peer: &str, ttl: Duration) -> Self {
        let identity = Identity::Peer {
            mesh: mesh.to_owned(),
            id: peer.to_owned(),
        };
        Self::for_subject(mesh, &identity.to_string(), PEER, ttl)
    }

    /// Returns claims with only `mesh.join`: joining the service and reading its shard map.
    pub fn for_service(mesh: &str, service: &str, ttl: Duration) -> Self {
        let identity = Identity::Service {
            mesh: mesh.to_owned(),
            name: service.to_owned(),
        };
        Self::for_subject(mesh, &identity.to_string(), JOIN, ttl)
    }

    /// Returns claims with one scope for any subject, from the default issuer.
    pub fn for_subject(mesh: &str, subject: &str, scope: &str, ttl: Duration) -> Self {
        Self {
            subject: subject.to_owned(),
            scopes: vec![scope.to_owned()],
            ttl,
            issuer: "meshkit".to_owned(),
            mesh: mesh.to_owned(),
            key_id: String::new(),
        }
    }
}

#[derive(Serialize)]
struct Body<'c> {
    iss: &'c str,
    aud: &'c str,
    sub: &'c str,
    scope: String,
    iat: u64,
    nbf: u64,
    exp: u64,
    jti: String,
}

/// Signs a token with the private key in `key_file`.
pub fn sign(key_file: &Path, claims: &Claims) -> Result<String, Error> {
    if claims.subject.is_empty() || claims.subject.len() > 256 {
        return Err(Error::Invalid("the subject must be 1 to 256 bytes long".to_owned()));
    }
    let scopes: BTreeSet<&str> = claims.scopes.iter().map(String::as_str).collect();
    for scope in &scopes {
        api_server::check_scope(scope).map_err(Error::Invalid)?;
    }
    let identity = Identity::parse(&claims.subject).filter(|identity| identity.mesh() == claims.mesh);
    if scopes.contains(JOIN) && !matches!(identity, Some(Identity::Service { .. })) {
        return Err(Error::Invalid(format!(
            "cannot grant {JOIN}: the subject is not spiffe://{}/service/NAME. Use `--service NAME`",
            claims.mesh
        )));
    }
    if scopes.contains(PEER) && !matches!(identity, Some(Identity::Peer { .. })) {
        return Err(Error::Invalid(format!(
            "cannot grant {PEER}: the subject is not spiffe://{}/peer/ID. Use `--peer ID`",
            claims.mesh
        )));
    }
    let ((algorithm, key), now) = (signing_key(key_file)?, now_s()?);
    let mut id = [0_u8; 16];
    aws_lc_rs::rand::fill(&mut id).map_err(|_| Error::Crypto {
        doing: "cannot generate a token id",
        detail: "the operating system provides no random bytes".to_owned(),
    })?;
    let body = Body {
        iss: &claims.issuer,
        aud: &claims.mesh,
        sub: &claims.subject,
        scope: scopes.into_iter().collect::<Vec<_>>().join(" "),
        iat: now,
        nbf: now,
        exp: now.saturating_add(claims.ttl.as_secs()),
        jti: id.iter().map(|byte| format!("{byte:02x}")).collect(),
    };
    let mut header = Header::new(algorithm);
    header.kid = (!claims.key_id.is_empty()).then(|| claims.key_id.clone());
    jsonwebtoken::encode(&header, &body, &key).map_err(|error| Error::Crypto {
        doing: "signing the token",
        detail: error.to_string(),
    })
}

/// Reads a private key in PKCS #8, SEC1 or PKCS #1. Returns it with the algorithm that nodes expect for its type.
pub(super) fn signing_key(key_file: &Path) -> Result<(Algorithm, EncodingKey), Error> {
    let content = |detail: String| Error::Content {
        path: key_file.to_owned(),
        detail,
    };
    let key = files::parse_key(&files::read(key_file)?, key_file)?;
    // This is the encoding of the file. `EncodingKey` takes ECDSA only in PKCS #8, and RSA in DER only as PKCS #1.
    let der = key.serialized_der();
    if let Ok(ecdsa) = EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_FIXED_SIGNING, der) {
        let pkcs8 = ecdsa.to_pkcs8v1().map_err(|error| content(error.to_string()))?;
        Ok((Algorithm::ES256, EncodingKey::from_ec_der(pkcs8.as_ref())))
    } else if key.is_compatible(&PKCS_ED25519) {
        Ok((Algorithm::EdDSA, EncodingKey::from_ed_der(der)))
    } else if RsaKeyPair::from_der(der).is_ok() {
        Ok((Algorithm::RS256, EncodingKey::from_rsa_der(der)))
    } else if key.is_compatible(&PKCS_RSA_SHA256) {
        let rsa = EncodingKey::from_rsa_pem(key.serialize_pem().as_bytes());
        Ok((Algorithm::RS256, rsa.map_err(|error| content(error.to_string()))?))
    } else {
        Err(content(
            "cannot sign with this key: its curve is not P-256. Make one with `meshkit-node certs jwt-key`".to_owned(),
        ))
    }
}

/// Returns the time in seconds since 1970.
pub(super) fn now_s() -> Result<u64, Error> {
    let now = SystemTime::UNIX_EPOCH.elapsed().map(|since| since.as_secs());
    now.map_err(|_| Error::Invalid("the system clock is set before 1970".to_owned()))
}

/// Reads a duration such as `90s`, `15m`, `12h` or `30d`.
pub fn parse_ttl(text: &str) -> Result<Duration, String> {
    match duration::parse(text) {
        Ok(ttl) if (1..=36_500 * 86_400).contains(&ttl.as_secs()) => Ok(ttl),
        Ok(_) | Err(ParseError::TooLong(_)) => Err(format!("{text:?} is not between 1s and 36500d")),
        Err(error) => Err(error.to_string()),
    }
}
