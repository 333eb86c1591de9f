//! Attestation statements. A statement is a JWT (ES256) in which an authority vouches for one identity and one key.

use std::path::Path;
use std::time::Duration;

use api_input::pem;
use jsonwebtoken::{Algorithm, DecodingKey, Header, Validation};
use serde::{Deserialize, Serialize};
use statemachine::audit::fingerprint;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::identity::{self, Identity};
use super::{Error, files, token};

/// The audience of every statement. It is not a valid mesh id, so a statement never passes as a token, nor the reverse.
const AUDIENCE: &str = "meshkit:attestation";

/// Maximum size of a signed statement.
const BYTES_MAX: usize = 4_096;

/// The claims of a statement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Statement {
    aud: String,
    /// The SPIFFE id of the node or witness.
    pub sub: String,
    /// SHA-256 of its certificate's SubjectPublicKeyInfo, in lower-case hexadecimal.
    pub key_sha256: String,
    /// Time of signing, in seconds since 1970.
    pub iat: u64,
    /// Time of expiry, in seconds since 1970.
    pub exp: u64,
}

impl Statement {
    /// Returns the claims if one of `authorities` signed them. Does not check subject, key or expiry.
    pub fn verify(signed: &[u8], authorities: &[DecodingKey]) -> Option<Self> {
        let claims = Self::read_unverified(signed)?;
        let mut validation = Validation::new(Algorithm::ES256);
        validation.set_audience(&[AUDIENCE]);
        validation.validate_exp = false;
        let has_signed = |key| jsonwebtoken::decode::<Self>(signed, key, &validation).is_ok();
        authorities.iter().any(has_signed).then_some(claims)
    }

    /// Returns the claims without checking the signature.
    pub fn read_unverified(signed: &[u8]) -> Option<Self> {
        if signed.len() > BYTES_MAX {
            return None;
        }
        Some(jsonwebtoken::dangerous::insecure_decode(signed).ok()?.claims)
    }
}

/// Signs a statement about the certificate in `cert_file` with the private key in `key_file`.
pub fn sign(key_file: &Path, cert_file: &Path, ttl: Duration) -> Result<String, Error> {
    let content = |detail: String| Error::Content {
        path: cert_file.to_owned(),
        detail,
    };
    let chain = pem::certificates(&files::read(cert_file)?).map_err(|problem| content(problem.to_string()))?;
    let leaf = chain.first().map(AsRef::as_ref).unwrap_or_default();
    let (_, leaf) = X509Certificate::from_der(leaf).map_err(|error| content(format!("not a certificate: {error}")))?;
    let sub = identity::spiffe_id_of_parsed(&leaf).map_err(content)?;
    if !matches!(
        Identity::parse(&sub),
        Some(Identity::Node { .. } | Identity::Witness { .. })
    ) {
        return Err(content(format!(
            "cannot attest {sub}: it is neither a node nor a witness"
        )));
    }
    let (Algorithm::ES256, key) = token::signing_key(key_file)? else {
        return Err(Error::Content {
            path: key_file.to_owned(),
            detail: "cannot attest with this key: it is not ECDSA P-256. Make one with `meshkit-node certs jwt-key`"
                .to_owned(),
        });
    };
    let iat = token::now_s()?;
    let statement = Statement {
        aud: AUDIENCE.to_owned(),
        sub,
        key_sha256: fingerprint(leaf.public_key().raw).to_string(),
        iat,
        exp: iat.saturating_add(ttl.as_secs()),
    };
    jsonwebtoken::encode(&Header::new(Algorithm::ES256), &statement, &key).map_err(|error| Error::Crypto {
        doing: "signing the statement",
        detail: error.to_string(),
    })
}
