//! External token issuers: OpenID Connect providers and Kubernetes (ADR 0027).
//!
//! A token's `iss` selects the provider, and only that provider's keys are tried. The node's grants decide the scopes.

mod claims;
mod config;
mod keys;
mod userinfo;

use std::{sync::Arc, time::Duration};

use api_https::{
    Client,
    oidc::{Application, FlowError},
};
use secrecy::ExposeSecret as _;
use serde_json::Value;
use statemachine::MeshId;
use tokio::{sync::Semaphore, time::Instant};

pub use self::config::{ProviderConfig, ProviderGrant};
use self::keys::KeyStore;
use super::{
    Principal,
    cache::TokenCache,
    token::{Lifetime, Token},
    unauthenticated,
};
use crate::Error;

/// The lifetime of a provider's endpoints in memory, and of a failure to fetch them.
const DISCOVERY_LIFETIME: Duration = Duration::from_secs(600);
const DISCOVERY_FAILURE_LIFETIME: Duration = Duration::from_secs(2);
/// If userinfo fails, a token has only its own claims for this many seconds.
const USERINFO_RETRY_S: u64 = 30;

type Discovery = Result<Arc<Application>, FlowError>;

/// One issuer, with its keys.
pub(crate) struct Provider {
    pub(crate) config: ProviderConfig,
    /// See [`ProviderConfig::claim_names`].
    pub(crate) claim_names: Vec<String>,
    mesh: MeshId,
    /// The subject prefixes of other providers, which this provider's subjects must not start with.
    foreign_prefixes: Vec<String>,
    pub(super) keys: Arc<KeyStore>,
    /// The last discovery for sign-ins and userinfo, and the end of its validity.
    discovery: tokio::sync::Mutex<Option<(Instant, Discovery)>>,
    userinfo_calls: Semaphore,
}

impl Provider {
    /// Checks the configuration of one provider among `all`, and loads its keys from disk. It sends no request.
    pub(super) fn new(
        mesh: &MeshId,
        config: &ProviderConfig,
        all: &[ProviderConfig],
        verified: &Arc<TokenCache>,
    ) -> Result<Self, String> {
        config.check(all)?;
        let prefixes = all.iter().map(ProviderConfig::prefix);
        let longer = prefixes.filter(|prefix| prefix.len() > config.prefix().len());
        Ok(Self {
            config: config.clone(),
            claim_names: config.claim_names(),
            mesh: mesh.clone(),
            foreign_prefixes: longer.map(str::to_owned).collect(),
            keys: Arc::new(KeyStore::open(config, Arc::clone(verified))?),
            discovery: tokio::sync::Mutex::default(),
            userinfo_calls: Semaphore::new(userinfo::CONCURRENT_MAX),
        })
    }

    /// Returns true if the token names this provider as its issuer.
    pub(super) fn has_issued(&self, token: &Token<'_>) -> bool {
        let Some(issuer) = self.keys.issuer() else {
            // The cluster has not yet told its issuer's name.
            return token.is_of_service_account();
        };
        // Google documents both forms of its name.
        token.has_issuer(&issuer) || issuer == "https://accounts.google.com" && token.has_issuer("accounts.google.com")
    }

    /// Verifies a token that names this provider with the known keys, and returns the principal of its own claims.
    pub(super) fn verify(&self, token: &Token<'_>, now_s: u64) -> Result<Principal, Error> {
        self.keys.check_signature(token)?;
        let claims = self.check_claims(token)?;
        token.principal_at(self.config.leeway_s, now_s, |lifetime| {
            self.principal(&claims, lifetime)
        })
    }

    /// Verifies a token, and asks the provider for keys and claims if needed. The number limits the result's validity,
    /// in seconds.
    pub(super) async fn verify_online(&self, token: &Token<'_>, now_s: u64) -> (Result<Principal, Error>, u64) {
        // A token that no key could make valid must not use up a fetch.
        let lifetime = token.lifetime(self.config.leeway_s, now_s);
        let (Ok(mut claims), Ok(lifetime)) = (self.check_claims(token), lifetime) else {
            return (self.verify(token, now_s), 0);
        };
        if let Err(error) = self.keys.check_signature_online(token).await {
            return (Err(error), 0);
        }
        if let Some(access_token) = token.access_token.filter(|_| self.config.offers_sign_in())
            && let Err(error) = self.add_userinfo(&mut claims, access_token).await
        {
            return (self.principal(&claims, lifetime).or(Err(error)), USERINFO_RETRY_S);
        }
        (self.principal(&claims, lifetime), u64::MAX)
    }

    fn check_claims(&self, token: &Token<'_>) -> Result<Value, Error> {
        let claims = token.claims()?;
        self.check_audience(token)?;
        self.check_client(&claims)?;
        Ok(claims)
    }

    fn principal(&self, claims: &Value, lifetime: Lifetime) -> Result<Principal, Error> {
        claims::principal(&self.mesh, &self.config, &self.foreign_prefixes, claims, lifetime)
    }

    /// Refuses a token that another application has obtained in a person's name.
    fn check_client(&self, claims: &Value) -> Result<(), Error> {
        let config = &self.config;
        let mut allowed = config
            .allowed_clients
            .iter()
            .chain(&config.cli_client_id)
            .chain([&config.client_id]);
        // These are the names in OpenID Connect, in RFC 9068, at Okta and at Entra ID.
        match ["azp", "client_id", "cid", "appid"]
            .iter()
            .find_map(|name| claims[name].as_str())
        {
            Some(client) if !config.kubernetes && claims["sub"] != client && !allowed.any(|id| id == client) => Err(
                unauthenticated(format!("the token was issued to another application, `{client:.256}`"))
                    .hint("use `mesh login`; an administrator can add that application to `allowed_clients`"),
            ),
            Some(_) | None => Ok(()),
        }
    }

    /// Refuses an ID token that was not issued for the sign-in with this nonce.
    pub(crate) fn check_nonce(&self, id_token: &str, nonce: &str) -> Result<(), Error> {
        let token = Token::parse(id_token.as_bytes())?;
        if !self.has_issued(&token) || token.claims()?["nonce"] != nonce {
            return Err(unauthenticated("the ID token belongs to another sign-in").hint("sign in again"));
        }
        Ok(())
    }

    fn check_audience(&self, token: &Token<'_>) -> Result<(), Error> {
        let (expected, cure) = match self.config.kubernetes {
            true => (
                self.mesh.as_str(),
                "mount a projected ServiceAccount token with that `audience`, or use `kubectl create token --audience`",
            ),
            false => (
                self.config.client_id.as_str(),
                "send an ID token of that client, such as the one from `mesh login`",
            ),
        };
        if token.has_audience(expected) || self.config.cli_client_id.iter().any(|id| token.has_audience(id)) {
            return Ok(());
        }
        Err(unauthenticated(format!("the token is for another audience than `{expected}`")).hint(cure))
    }

    /// Returns the console's registration with the provider. Concurrent callers share one request.
    pub(crate) async fn application(&self) -> Discovery {
        let mut cached = self.discovery.lock().await;
        if let Some((_, discovery)) = cached.as_ref().filter(|(until, _)| Instant::now() < *until) {
            return discovery.clone();
        }
        let config = &self.config;
        let https = Client::new(config.authorities.as_deref()).map_err(FlowError::Unusable)?;
        let secret = config.client_secret.as_ref().map(|secret| secret.expose_secret());
        let discovery = Application::discover(https, &config.issuer, &config.client_id, secret).await;
        let lifetime = match discovery {
            Ok(_) => DISCOVERY_LIFETIME,
            Err(_) => DISCOVERY_FAILURE_LIFETIME,
        };
        cached
            .insert((Instant::now() + lifetime, discovery.map(Arc::new)))
            .1
            .clone()
    }
}

#[cfg(test)]
mod tests;
