//! Authentication: identifies a caller and its scopes.
//!
//! A bearer token names a person or a program. It comes from the mesh's own issuer, or from a provider. A client
//! certificate names one through the bindings in the node's configuration.
//! The rest of the server sees only the resulting [`Principal`]. Authorisation is a comparison of scopes
//! in `pipeline/authorize.rs`.

mod binding;
pub(crate) mod browser;
mod cache;
pub(crate) mod carried;
mod config;
pub(crate) mod forwarded;
mod grant;
mod identity;
pub(crate) mod in_use;
mod jwks;
mod jwt;
mod limited;
pub(crate) mod peer_secret;
mod principal;
pub(crate) mod provider;
pub(crate) mod revocation;
pub(crate) mod rights;
mod rule_id;
pub(crate) mod session;
mod token;

use std::{
    collections::HashSet,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use arc_swap::ArcSwap;
use http::{HeaderMap, header};
use proto::{codes::Code, methods::Scope};
use raft::env::{ConnInfo, PeerIdentity};
use statemachine::{ClusterId, MeshId};

pub(crate) use self::principal::BACKUP_SCOPE;
pub use self::{
    binding::{Binding, InvalidBinding},
    carried::ClientCertificates,
    config::{AuthConfig, InvalidAuth, JwtConfig},
    grant::check_scope,
    identity::{NodeIdentity, node_identity, peer_identity},
    limited::{Limit, LimitedScope},
    principal::{Principal, Proof},
    provider::{ProviderConfig, ProviderGrant},
};
use self::{in_use::CredentialsInUse, provider::Provider, rule_id::RuleId, token::Token};
use crate::{Error, ports::Credential};

/// Authenticates callers. A server has one, and its configuration can be replaced at runtime.
pub struct Authenticator {
    mesh: MeshId,
    cluster: ClusterId,
    rules: ArcSwap<Rules>,
    clients: OnceLock<Arc<dyn ClientCertificates>>,
    in_use: CredentialsInUse,
}

/// One authentication configuration, with the cache of tokens verified under it.
struct Rules {
    jwt: Option<jwt::Verifier>,
    providers: Vec<Arc<Provider>>,
    bindings: binding::Bindings,
    /// The ids of all grants and bindings.
    ids: HashSet<RuleId>,
    loopback: Option<Arc<Principal>>,
    token_bytes_max: usize,
    verified: Arc<cache::TokenCache>,
}

impl Authenticator {
    /// Creates an authenticator for a node of the given mesh and cluster.
    ///
    /// # Errors
    /// A key or binding is invalid, or tokens are enabled without an issuer and a key.
    pub fn new(mesh: MeshId, cluster: ClusterId, config: &AuthConfig) -> Result<Self, InvalidAuth> {
        let rules = Rules::new(&mesh, config)?;
        Ok(Self {
            mesh,
            cluster,
            rules: ArcSwap::from_pointee(rules),
            clients: OnceLock::new(),
            in_use: CredentialsInUse::default(),
        })
    }

    /// Sets the verifier for certificates of clients connected to other nodes. Only the first call has an effect.
    /// Without a verifier, such certificates are rejected.
    pub fn trust_clients(&self, clients: Arc<dyn ClientCertificates>) {
        self.clients.set(clients).ok();
    }

    /// Replaces the configuration from the next request on, and clears the token cache.
    ///
    /// # Errors
    /// As [`Authenticator::new`]; the old configuration then stays in force.
    pub fn replace(&self, config: &AuthConfig) -> Result<(), InvalidAuth> {
        self.rules.store(Arc::new(Rules::new(&self.mesh, config)?));
        Ok(())
    }

    /// Returns the mesh that this authenticator serves.
    #[must_use]
    pub fn mesh(&self) -> &MeshId {
        &self.mesh
    }

    /// Returns the node of this cluster that a connection comes from, if its certificate is valid. Does not check
    /// membership.
    #[must_use]
    pub fn node(&self, conn: &ConnInfo, now_s: u64) -> Option<NodeIdentity> {
        self.mesh_node(conn, now_s).filter(|node| node.cluster == self.cluster)
    }

    /// Returns the node of any cluster of this mesh that a connection comes from, if its certificate is valid.
    pub(crate) fn mesh_node(&self, conn: &ConnInfo, now_s: u64) -> Option<NodeIdentity> {
        let certificate = conn.identity.as_ref()?;
        if certificate.has_expired(now_s) || certificate.status.is_revoked() {
            return None;
        }
        let identity = node_identity(&certificate.uri)?;
        (identity.mesh == self.mesh).then_some(identity)
    }

    /// Returns true if a connection comes from `meshkit-node certs renew-all`, with a valid certificate.
    pub(crate) fn is_renewer(&self, conn: &ConnInfo, now_s: u64) -> bool {
        conn.identity.as_ref().is_some_and(|certificate| {
            let is_valid = !certificate.has_expired(now_s) && !certificate.status.is_revoked();
            is_valid && certificate.uri == format!("spiffe://{}/renewer", self.mesh)
        })
    }

    /// Notes that an accepted caller still uses its credential.
    pub(crate) fn note_use(&self, principal: &Principal, now_s: u64) {
        self.in_use.note(principal, now_s);
    }

    /// Returns the tokens and client certificates that callers have lately presented to this node.
    #[must_use]
    pub fn credentials_in_use(&self, now_s: u64) -> Vec<Credential> {
        self.in_use.list(now_s)
    }

    /// Returns true if the request has a token whose verification result is not cached.
    pub(crate) fn needs_signature_check(&self, headers: &HeaderMap, now_s: u64) -> bool {
        let value = headers.get(header::AUTHORIZATION);
        value.is_some_and(|value| self.rules.load().unverified_token(value.as_bytes(), now_s).is_some())
    }

    /// Verifies a provider's token that is not cached, and caches the result. It waits a few seconds at most for the
    /// provider's keys and userinfo.
    pub(crate) async fn consult_provider(&self, authorization: &[u8], now_s: u64) {
        let provider_token = || {
            let rules = self.rules.load();
            rules.providers.first()?;
            let bearer = rules.unverified_token(authorization, now_s);
            let bearer = bearer.filter(|bearer| bearer.len() <= rules.token_bytes_max)?;
            let token = Token::parse(bearer).ok()?;
            let (provider, verified) = (Arc::clone(rules.provider_of(&token)?), Arc::clone(&rules.verified));
            // The box keeps this rare path out of the future of every request.
            Some(Box::pin(async move {
                let (result, seconds) = provider.verify_online(&token, now_s).await;
                verified.put(bearer, result, now_s, seconds).ok();
            }))
        };
        if let Some(verification) = provider_token() {
            verification.await;
        }
    }

    /// Refuses a caller if a grant or binding that it was authenticated under has since been changed or removed.
    pub(crate) fn check_rules_hold(&self, principal: &Principal) -> Result<(), Error> {
        if principal.rules.iter().all(|id| self.rules.load().ids.contains(id)) {
            return Ok(());
        }
        let detail = format!("the rights of `{}` have changed", principal.subject);
        Err(match principal.proof {
            Proof::Session => Error::new(Code::CredentialExpired, detail).hint("sign in again"),
            // Other rules may still allow the call.
            _ => Error::new(Code::Unavailable, detail).hint("repeat the request, or resume the watch with its token"),
        })
    }

    /// Fetches each provider's keys now, and again whenever that is due. It never returns.
    pub async fn keep_keys_current(&self) {
        loop {
            for provider in &self.rules.load_full().providers {
                provider.keys.refresh();
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Describes each provider whose keys could not be fetched at the last attempt.
    #[must_use]
    pub fn provider_failures(&self) -> Vec<String> {
        let rules = self.rules.load();
        rules
            .providers
            .iter()
            .filter_map(|provider| provider.keys.failure())
            .collect()
    }

    /// Returns the providers through which people can sign in.
    pub(crate) fn sign_in_providers(&self) -> Vec<Arc<Provider>> {
        let rules = self.rules.load();
        rules
            .providers
            .iter()
            .filter(|provider| provider.config.offers_sign_in())
            .cloned()
            .collect()
    }

    /// Authenticates the sender of a request.
    ///
    /// # Errors
    /// `unauthenticated` or `credential_expired`. The error describes a bad token only in general terms.
    pub fn authenticate(&self, conn: &ConnInfo, headers: &HeaderMap, now_s: u64) -> Result<Arc<Principal>, Error> {
        let rules = self.rules.load();
        if let Some(value) = headers.get(header::AUTHORIZATION) {
            if headers.get_all(header::AUTHORIZATION).iter().count() > 1 {
                return Err(unauthenticated("more than one Authorization header"));
            }
            return rules.verify_bearer(value.as_bytes(), now_s);
        }
        if let Some(identity) = &conn.identity {
            return rules.verify_certificate(identity, now_s);
        }
        match &rules.loopback {
            Some(principal) if !conn.tls && is_loopback(conn.peer) => Ok(Arc::clone(principal)),
            _ if rules.providers.iter().any(|provider| provider.config.offers_sign_in()) => {
                Err(unauthenticated("the request carries no credential").hint("run `mesh login`, or send a token"))
            }
            _ => Err(unauthenticated("the request carries no credential")),
        }
    }
}

impl Rules {
    fn new(mesh: &MeshId, config: &AuthConfig) -> Result<Self, InvalidAuth> {
        let verified = Arc::default();
        let providers = config.providers.iter().zip(1..).map(|(provider, number)| {
            let built = match config.jwt.as_ref().is_some_and(|jwt| jwt.issuer == provider.issuer) {
                true => Err("its issuer is also `[auth] issuer`: give the local keys another issuer".to_owned()),
                false => Provider::new(mesh, provider, &config.providers, &verified),
            };
            built.map(Arc::new).map_err(|why| InvalidAuth::Provider { number, why })
        });
        let providers = providers.collect::<Result<_, _>>()?;
        let bindings = binding::Bindings::new(mesh, &config.bindings)?;
        let grants = config.providers.iter().flat_map(ProviderConfig::rule_ids);
        Ok(Self {
            providers,
            ids: grants.chain(bindings.rule_ids()).collect(),
            jwt: config
                .jwt
                .as_ref()
                .map(|jwt| jwt::Verifier::new(mesh, jwt))
                .transpose()?,
            bindings,
            loopback: config.loopback_admin.then(|| {
                Arc::new(Principal {
                    scope: Some(Scope::Admin),
                    ..Principal::new("loopback".to_owned(), Proof::Loopback)
                })
            }),
            token_bytes_max: config.token_bytes_max,
            verified,
        })
    }

    /// Returns the principal of a client certificate. It was valid at the handshake; expiry and trust are checked again
    /// for every request.
    fn verify_certificate(&self, identity: &PeerIdentity, now_s: u64) -> Result<Arc<Principal>, Error> {
        if identity.status.is_revoked() {
            return Err(Error::new(
                Code::Unauthenticated,
                "the certificate's authority is not trusted here any more",
            )
            .hint("get a certificate from a current authority and connect again"));
        }
        if identity.has_expired(now_s) {
            let expired = api_input::validity::expired(identity.not_after_s.unwrap_or_default(), now_s);
            return Err(
                Error::new(Code::CredentialExpired, format!("the client certificate {expired}"))
                    .hint("renew the certificate (`meshkit-node certs renew`) and connect again"),
            );
        }
        // `not_after_s` is inclusive, while a principal's expiry is exclusive.
        let end = identity.not_after_s.map(|last| last.saturating_add(1));
        let principal = self
            .bindings
            .principal(&identity.uri, identity.issued_s, end)
            .map_err(unauthenticated)?;
        principal.ok_or_else(|| {
            unauthenticated(format!(
                "the certificate's name `{}` is not bound to a subject here",
                identity.uri
            ))
        })
    }

    fn verify_bearer(&self, value: &[u8], now_s: u64) -> Result<Arc<Principal>, Error> {
        let token = bearer_token(value)
            .ok_or_else(|| unauthenticated("the Authorization header is not of the form `Bearer <token>`"))?;
        if token.len() > self.token_bytes_max {
            return Err(unauthenticated("the token is too long")
                .hint("have the issuer send fewer claims, or raise `limits.token_bytes_max`"));
        }
        if self.jwt.is_none() && self.providers.is_empty() {
            return Err(unauthenticated("this node accepts no tokens"));
        }
        if let Some(result) = self.verified.get(token, now_s) {
            return result;
        }
        let cache = |result| self.verified.put(token, result, now_s, u64::MAX);
        let parsed = match Token::parse(token) {
            Ok(parsed) => parsed,
            Err(error) => return cache(Err(error)),
        };
        match (
            self.jwt.as_ref().filter(|jwt| jwt.has_issued(&parsed)),
            self.provider_of(&parsed),
        ) {
            (Some(local), _) => cache(local.verify(&parsed, now_s)),
            // This result lacks the claims at userinfo, so it is not cached.
            (None, Some(provider)) => provider.verify(&parsed, now_s).map(Arc::new),
            (None, None) => cache(Err(unauthenticated("the token is from another issuer").hint(
                "use `mesh login` or a token of this mesh's issuer; an administrator can add an `[[auth.provider]]`",
            ))),
        }
    }

    fn provider_of(&self, token: &Token<'_>) -> Option<&Arc<Provider>> {
        self.providers.iter().find(|provider| provider.has_issued(token))
    }

    /// Returns the request's token if its verification result is not cached.
    fn unverified_token<'h>(&self, authorization: &'h [u8], now_s: u64) -> Option<&'h [u8]> {
        let token = bearer_token(authorization)?;
        (!token.starts_with(peer_secret::PREFIX.as_bytes()) && self.verified.get(token, now_s).is_none())
            .then_some(token)
    }
}

fn bearer_token(value: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = value.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| token.trim_ascii())
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

pub(crate) fn unauthenticated(detail: impl Into<String>) -> Error {
    Error::new(Code::Unauthenticated, detail).hint(
        "use a token of this mesh (`mesh --token-file FILE`, or the header `Authorization: Bearer <token>`), \
         or a client certificate that is bound to a subject",
    )
}

#[cfg(test)]
mod tests;
