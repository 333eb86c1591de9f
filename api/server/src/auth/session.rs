//! Browser sessions. A cookie replaces the token, because `EventSource` cannot send headers and a page should not store
//! a token that works everywhere.
//!
//! The cookie is a random secret, and the mesh stores only its hash, as a replicated record. So the cookie is valid on
//! every node, and ending the session reaches all nodes with one revision. Changes also need a CSRF token, which is
//! derived from the secret and which other sites cannot read.

use std::sync::Arc;

use aws_lc_rs::{
    constant_time::verify_slices_are_equal,
    digest::{SHA256, digest},
    rand::{SecureRandom, SystemRandom},
};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::HeaderMap;
use proto::{codes::Code, methods::Scope};
use statemachine::{
    Hash,
    record::{Session, SessionScope},
};

use super::{Principal, Proof, browser, limited::LimitedScope, rule_id::RuleId, unauthenticated};
use crate::{Error, wire::headers};

/// The cookie's name. Browsers accept the `__Host-` prefix only over TLS, for exactly this host and all its paths.
pub(crate) const COOKIE: &str = "__Host-meshkit-session";

const RANDOM_BYTES: usize = 32;

/// The session secret, which only the browser stores: random bytes, and then the grants that the session depends on.
/// The session's id covers both, so a browser cannot leave out a grant.
pub(crate) struct Secret(Vec<u8>);

impl Secret {
    /// Generates a secret.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub(crate) fn random(rules: &[RuleId]) -> Result<Self, Error> {
        let mut bytes = vec![0; RANDOM_BYTES];
        let filled = SystemRandom::new().fill(&mut bytes);
        filled.map_err(|_| Error::internal("cannot generate random bytes"))?;
        bytes.extend(rules.iter().flat_map(|rule| rule.0));
        Ok(Self(bytes))
    }

    fn rules(&self) -> Vec<RuleId> {
        self.0[RANDOM_BYTES..]
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(RuleId)
            .collect()
    }

    /// Returns the secret in a request's session cookie, if there is one.
    ///
    /// # Errors
    /// `unauthenticated`, if the cookie is duplicated or malformed.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Option<Self>, Error> {
        let mut values = browser::cookies(headers, COOKIE);
        let Some(value) = values.next() else { return Ok(None) };
        if values.next().is_some() {
            return Err(unauthenticated("the request has more than one session cookie"));
        }
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(value).ok();
        let secret = bytes.filter(|bytes| bytes.len() >= RANDOM_BYTES && bytes.len() % size_of::<RuleId>() == 0);
        secret.map_or_else(|| Err(unknown_session_error()), |secret| Ok(Some(Self(secret))))
    }

    /// Returns the session id that the mesh stores.
    pub(crate) fn id(&self) -> Hash {
        self.derive(b"meshkit-session-id")
    }

    /// Returns the CSRF token that the page sends with the cookie.
    pub(crate) fn csrf_token(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(self.derive(b"meshkit-session-csrf").0)
    }

    /// Hashes the secret under a label, so that one derived value cannot be computed from another.
    fn derive(&self, name: &[u8]) -> Hash {
        let hashed = digest(&SHA256, &[name, &self.0].concat());
        let mut bytes = [0; 32];
        bytes.copy_from_slice(hashed.as_ref());
        Hash(bytes)
    }

    /// Returns a `Set-Cookie` value that lasts for `seconds`.
    pub(crate) fn cookie(&self, seconds: u64) -> String {
        set_cookie(&BASE64_URL_SAFE_NO_PAD.encode(&self.0), seconds)
    }
}

/// Returns a `Set-Cookie` value that deletes the cookie.
pub(crate) fn expired_cookie() -> String {
    set_cookie("", 0)
}

fn set_cookie(value: &str, seconds: u64) -> String {
    format!("{COOKIE}={value}; Path=/; Secure; HttpOnly; SameSite=Strict; Max-Age={seconds}")
}

/// Rejects a state-changing request that lacks the session's CSRF token.
///
/// # Errors
/// `invalid_argument`, naming the header.
pub(crate) fn check_csrf(headers: &HeaderMap) -> Result<(), Error> {
    let reject = |detail: &str| {
        Err(Error::invalid("Mesh-Csrf-Token", detail)
            .hint("send the `csrfToken` that `POST /meshkit/session` and `GET /meshkit/session` return"))
    };
    let Some(sent) = headers::text(headers, headers::CSRF_TOKEN)? else {
        return reject("a session needs this header for every request other than GET");
    };
    let expected = Secret::from_headers(headers)?.map(|secret| secret.csrf_token());
    match expected {
        Some(expected) if verify_slices_are_equal(sent.as_bytes(), expected.as_bytes()).is_ok() => Ok(()),
        Some(_) | None => reject("the CSRF token does not belong to this session"),
    }
}

/// Converts a scope to its form in a session record.
pub(crate) fn to_session_scope(scope: Option<Scope>) -> SessionScope {
    match scope {
        // A session holds only hierarchical scopes.
        None | Some(Scope::Peer | Scope::Join) => SessionScope::Nothing,
        Some(Scope::Read) => SessionScope::Read,
        Some(Scope::Observe) => SessionScope::Observe,
        Some(Scope::Operate) => SessionScope::Operate,
        Some(Scope::Admin) => SessionScope::Admin,
    }
}

fn from_session_scope(held: SessionScope) -> Option<Scope> {
    match held {
        SessionScope::Nothing => None,
        SessionScope::Read => Some(Scope::Read),
        SessionScope::Observe => Some(Scope::Observe),
        SessionScope::Operate => Some(Scope::Operate),
        SessionScope::Admin => Some(Scope::Admin),
    }
}

/// Returns the principal of a session, or `credential_expired`.
pub(crate) fn principal(session: &Session, secret: &Secret, now_ms: u64) -> Result<Arc<Principal>, Error> {
    if session.expires_ms <= now_ms {
        return Err(
            Error::new(Code::CredentialExpired, "the session has ended, by this node's clock")
                .hint("sign in again: `POST /meshkit/session` with a token"),
        );
    }
    Ok(Arc::new(Principal {
        scope: from_session_scope(session.held),
        limited: session
            .limited
            .iter()
            .flat_map(|word| LimitedScope::parse(word))
            .collect(),
        expires_s: Some(session.expires_ms / 1000),
        session: Some(session.id.to_string()),
        rules: secret.rules(),
        ..Principal::new(session.subject.clone(), Proof::Session)
    }))
}

/// Returns the error for a session that does not exist.
pub(crate) fn unknown_session_error() -> Error {
    Error::new(Code::Unauthenticated, "there is no such session, or it was ended")
        .hint("sign in again: `POST /meshkit/session` with a token")
}

#[cfg(test)]
mod tests {
    use http::header;

    use super::*;

    fn headers(cookies: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for cookie in cookies {
            headers.append(header::COOKIE, cookie.parse().unwrap());
        }
        headers
    }

    #[test]
    fn session_cookie_is_found_among_other_cookies() {
        let secret = Secret::random(&[]).unwrap();
        let cookie = secret.cookie(60);
        let pair = cookie.split(';').next().unwrap();
        for cookies in [
            vec![pair.to_owned()],
            vec![format!("a=b; {pair};c=d")],
            vec!["x=y".to_owned(), pair.to_owned()],
        ] {
            let cookies: Vec<&str> = cookies.iter().map(String::as_str).collect();
            let found = Secret::from_headers(&headers(&cookies)).unwrap().unwrap();
            assert_eq!(found.id(), secret.id());
            assert_eq!(found.csrf_token(), secret.csrf_token());
        }
        assert_ne!(secret.id().to_string(), secret.csrf_token());
        assert!(
            Secret::from_headers(&headers(&["other=1; meshkit-session=2"]))
                .unwrap()
                .is_none()
        );
        for bad in [
            format!("{pair}; {pair}"),
            format!("{COOKIE}="),
            format!("{COOKIE}=abc"),
            format!("{pair}A"),
            format!("{COOKIE}=%%"),
        ] {
            let refused = Secret::from_headers(&headers(&[&bad])).err().unwrap();
            assert_eq!(refused.code(), Code::Unauthenticated, "{bad}");
        }
    }

    #[test]
    fn csrf_token_must_match_the_session_cookie() {
        let (secret, other) = (Secret::random(&[]).unwrap(), Secret::random(&[]).unwrap());
        let cookie = secret.cookie(60);
        let mut request = headers(&[cookie.split(';').next().unwrap()]);
        assert!(check_csrf(&request).is_err());
        request.insert(headers::CSRF_TOKEN, other.csrf_token().parse().unwrap());
        assert!(check_csrf(&request).is_err());
        request.insert(headers::CSRF_TOKEN, secret.csrf_token().parse().unwrap());
        assert!(check_csrf(&request).is_ok());
        request.remove(header::COOKIE);
        assert!(check_csrf(&request).is_err());
    }
}
