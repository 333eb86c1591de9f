//! The content of a login. These types hold secrets, so they have no `Debug`.

use api_client::Error;
use api_https::oidc::{Application, FlowError, Tokens, credential};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tonic::Code;

/// The time that a token needs to reach a node.
const TRANSIT_MS: i64 = 1000;

/// A provider, and the registration of `mesh` with it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Provider {
    pub issuer: String,
    pub client_id: String,
    pub client_secret: Option<String>,
    /// The provider's CA certificates as PEM, unless the system trusts them.
    pub ca: Option<String>,
    /// The claims that the mesh needs.
    #[serde(default)]
    pub claims: Vec<String>,
    /// The scopes of the sign-in.
    #[serde(default)]
    pub scopes: Vec<String>,
}

impl Provider {
    /// Discovers the provider's endpoints.
    pub async fn discover(&self) -> Result<Application, FlowError> {
        let https = api_https::Client::new(self.ca.as_deref().map(str::as_bytes)).map_err(FlowError::Unusable)?;
        Application::discover(https, &self.issuer, &self.client_id, self.client_secret.as_deref()).await
    }
}

/// A login. Its times are by this machine's clock, in milliseconds since 1970.
#[derive(Serialize, Deserialize)]
pub struct Session {
    pub provider: Provider,
    /// The bearer token: see [`credential`].
    pub id_token: String,
    pub refresh_token: Option<String>,
    pub refresh_at_ms: i64,
    /// Until this time, the ID token is used even if its refresh fails.
    pub expires_at_ms: i64,
}

impl Session {
    /// Creates a login from tokens that were just issued. The ID token must have `nonce`, if one is given.
    pub fn new(provider: Provider, tokens: Tokens, nonce: Option<&str>) -> Result<Self, FlowError> {
        let unusable = |why: &str| FlowError::Unusable(format!("the provider's ID token {why}"));
        let id_token = tokens.id_token.ok_or_else(FlowError::no_id_token)?;
        // The token came over TLS, and nodes verify it.
        let claims = credential::unverified_claims(&id_token);
        let time_ms = |name: &str| {
            i64::try_from(credential::seconds(&claims[name])?)
                .ok()?
                .checked_mul(1000)
        };
        let expires_ms = time_ms("exp").ok_or_else(|| unusable("is not a JWT with `exp`"))?;
        if nonce.is_some() && claims["nonce"].as_str() != nonce {
            return Err(unusable("belongs to another sign-in"));
        }
        // The refresh goes by the lifetime, so this machine's clock may be off.
        let now_ms = now_ms();
        let mut lifetime_ms = expires_ms - time_ms("iat").unwrap_or(now_ms);
        // A provider may backdate `iat`, so the token can end before its lifetime has passed.
        let end_ms = now_ms.saturating_add(lifetime_ms).min(expires_ms);
        let bearer = credential::join(&id_token, &tokens.access_token, &provider.claims);
        if let Some(access) = tokens
            .expires_in
            .filter(|access| bearer != id_token && !access.is_zero())
        {
            lifetime_ms = lifetime_ms.min(access.as_millis().try_into().unwrap_or(i64::MAX));
        }
        Ok(Self {
            provider,
            id_token: bearer,
            refresh_token: tokens.refresh_token,
            refresh_at_ms: now_ms.saturating_add(lifetime_ms / 2),
            expires_at_ms: end_ms.saturating_sub(TRANSIT_MS),
        })
    }
}

/// Returns the wall time, which unlike the monotonic clock also runs while a laptop sleeps.
pub(super) fn now_ms() -> i64 {
    Timestamp::now().as_millisecond()
}

/// Converts a provider's failure. `action` completes "cannot …".
pub fn flow_error(action: &str, error: &FlowError) -> Error {
    let detail = format!("cannot {action}: {error}");
    match error {
        FlowError::Unreachable(_) | FlowError::Unusable(_) => {
            let hint = "check that the provider is up; for one with a private CA, run `mesh login --issuer-ca FILE`";
            Error::local("unavailable", Code::Unavailable, detail, hint).into_retryable()
        }
        FlowError::Refused { .. } => {
            let hint = "run `mesh login` again; if the provider wants a client secret, add --client-secret-file";
            Error::local("unauthenticated", Code::Unauthenticated, detail, hint)
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};

    use super::*;

    fn session(claims: &str, nonce: Option<&str>) -> Result<Session, FlowError> {
        let provider = Provider {
            issuer: "https://id.example.com".into(),
            client_id: "mesh".into(),
            client_secret: None,
            ca: None,
            claims: Vec::new(),
            scopes: Vec::new(),
        };
        let tokens = Tokens {
            id_token: Some(format!("e30.{}.c2ln", BASE64_URL_SAFE_NO_PAD.encode(claims))),
            ..Tokens::default()
        };
        Session::new(provider, tokens, nonce)
    }

    #[test]
    fn refresh_is_due_after_half_the_lifetime_whatever_the_providers_clock() {
        let before = now_ms();
        let session = session(r#"{"iat": 1000, "exp": 1300}"#, None).unwrap();
        assert!((before..=now_ms()).contains(&(session.refresh_at_ms - 150_000)));
        assert_eq!(session.expires_at_ms, 1_300_000 - TRANSIT_MS);
    }

    #[test]
    fn id_token_needs_its_times_and_the_nonce_of_this_sign_in() {
        assert!(session(r#"{"iat": 1, "exp": 2, "nonce": "a"}"#, Some("a")).is_ok());
        assert!(session(r#"{"iat": 1, "exp": 2, "nonce": "b"}"#, Some("a")).is_err());
        assert!(session(r#"{"iat": 1, "exp": 2}"#, Some("a")).is_err());
        assert!(session(r#"{"iat": 1}"#, None).is_err());
    }
}
