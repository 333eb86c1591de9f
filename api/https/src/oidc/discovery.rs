//! A provider's metadata (OpenID Connect Discovery 1.0).

use oauth2::url::Url;
use serde::Deserialize as _;

use super::responses::members;
use crate::{Client, Error};

/// The path of the metadata, below the issuer's URL.
pub const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// The parts of a provider's metadata that are used here. An issuer for workloads has only the first two.
#[derive(Debug, Clone)]
pub struct Metadata {
    /// The `iss` claim of the provider's tokens.
    pub issuer: String,
    /// The URL of the provider's public keys.
    pub jwks_uri: String,
    pub(super) authorization_endpoint: Option<Url>,
    pub(super) token_endpoint: Option<Url>,
    pub(super) device_authorization_endpoint: Option<Url>,
    pub(super) revocation_endpoint: Option<Url>,
    pub(super) userinfo_endpoint: Option<Url>,
    pub(super) scopes_supported: Option<Vec<String>>,
    pub(super) token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

impl Metadata {
    /// Fetches the metadata of an issuer.
    ///
    /// # Errors
    /// The request fails, or the document is malformed or names another issuer.
    pub async fn discover(client: &Client, issuer: &str) -> Result<Self, Error> {
        let url = format!("{}{DISCOVERY_PATH}", issuer.trim_end_matches('/'));
        let metadata = Self::parse(&client.get(&url).await?).map_err(|why| Error::new(&url, why))?;
        if metadata.issuer != issuer {
            let why = format!(
                "the provider calls itself {:?}: use exactly that as the issuer",
                metadata.issuer.chars().take(256).collect::<String>()
            );
            return Err(Error::new(url, why));
        }
        Ok(metadata)
    }

    /// Parses a discovery document. An optional member that is malformed counts as absent.
    ///
    /// # Errors
    /// It is not JSON, or lacks the issuer or the keys' URL.
    pub fn parse(document: &[u8]) -> Result<Self, String> {
        let members = members(document).unwrap_or_default();
        let text = |name: &str| members.get(name)?.as_str().map(str::to_owned);
        let url = |name: &str| Url::parse(&text(name)?).ok();
        let list = |name: &str| {
            Vec::deserialize(members.get(name)?)
                .ok()
                .filter(|list| !list.is_empty())
        };
        let malformed = "the response is not an OpenID Connect discovery document: check the issuer";
        Ok(Self {
            issuer: text("issuer").ok_or(malformed)?,
            jwks_uri: text("jwks_uri").ok_or(malformed)?,
            authorization_endpoint: url("authorization_endpoint"),
            token_endpoint: url("token_endpoint"),
            device_authorization_endpoint: url("device_authorization_endpoint"),
            revocation_endpoint: url("revocation_endpoint"),
            userinfo_endpoint: url("userinfo_endpoint"),
            scopes_supported: list("scopes_supported"),
            token_endpoint_auth_methods_supported: list("token_endpoint_auth_methods_supported"),
        })
    }
}

/// Checks that text is the URL of an issuer.
///
/// # Errors
/// The cause and the cure.
pub fn check_issuer(issuer: &str) -> Result<(), String> {
    let url = Url::parse(issuer).ok().filter(|_| issuer.starts_with("https://"));
    let url = url.ok_or("it must be a URL that starts with https://")?;
    let has_user = !url.username().is_empty() || url.password().is_some();
    if has_user || url.query().is_some() || url.fragment().is_some() || issuer.contains(char::is_whitespace) {
        return Err("it must have no user, query, fragment or space".to_owned());
    }
    if issuer.trim_end_matches('/').ends_with(DISCOVERY_PATH) {
        return Err(format!("remove {DISCOVERY_PATH} from its end"));
    }
    Ok(())
}
