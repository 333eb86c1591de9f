//! The OAuth 2.0 flows of a relying party, on the `oauth2` crate. The node that receives an ID token verifies it.

use std::time::Duration;

use http::{Request, header};
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, DeviceAuthorizationUrl, EndpointNotSet,
    EndpointSet, ErrorResponseType, ExtraTokenFields, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken,
    RequestTokenError, RevocationUrl, Scope, StandardDeviceAuthorizationResponse, StandardErrorResponse,
    StandardRevocableToken, StandardTokenResponse, TokenResponse as _, TokenUrl,
    basic::{BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType},
    url::Url,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Metadata, credential, responses};
use crate::{Client, Error, client::body_if_ok};

/// The longest wait for a person to confirm a device code.
const DEVICE_WITHIN: Duration = Duration::from_secs(15 * 60);
/// Maximum length of a provider's text in an error.
const TEXT_CHARS_MAX: usize = 300;
/// The scope that asks for a refresh token (OpenID Connect Core §11).
pub const OFFLINE_ACCESS: &str = "offline_access";

/// A failed step of a flow. It holds no token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FlowError {
    /// The provider is unreachable. A later attempt may succeed.
    #[error(transparent)]
    Unreachable(#[from] Error),
    /// The provider refused the request.
    #[error("the provider refused the request with `{code}`{description}")]
    Refused {
        /// The OAuth error code, such as `invalid_grant` for an ended login.
        code: String,
        /// The provider's explanation after `: `, or nothing.
        description: String,
    },
    /// The provider lacks a feature, or its response is malformed.
    #[error("{0}")]
    Unusable(String),
}

impl FlowError {
    /// Returns the error for a sign-in that has brought no ID token.
    #[must_use]
    pub fn no_id_token() -> Self {
        Self::Unusable("the provider sent no ID token: allow the scope `openid`".to_owned())
    }

    /// Returns true for a refusal with this OAuth error code.
    #[must_use]
    pub fn is(&self, wanted: &str) -> bool {
        matches!(self, Self::Refused { code, .. } if code == wanted)
    }

    /// Returns a refusal with a provider's text, shortened and without control characters.
    #[must_use]
    pub fn refused(code: &str, description: &str) -> Self {
        let clean = |text: &str| text.chars().filter(|c| !c.is_control()).take(TEXT_CHARS_MAX).collect();
        Self::Refused {
            code: clean(code),
            description: match description {
                "" => String::new(),
                text => clean(&format!(": {text}")),
            },
        }
    }
}

impl<T> From<RequestTokenError<Error, StandardErrorResponse<T>>> for FlowError
where
    T: ErrorResponseType + std::fmt::Display + 'static,
{
    fn from(error: RequestTokenError<Error, StandardErrorResponse<T>>) -> Self {
        match error {
            RequestTokenError::Request(error) => Self::Unreachable(error),
            RequestTokenError::ServerResponse(response) => Self::refused(
                &response.error().to_string(),
                response.error_description().map_or("", String::as_str),
            ),
            // The parser's message can quote a token.
            RequestTokenError::Parse(..) => Self::Unusable("the provider's response is malformed".to_owned()),
            RequestTokenError::Other(why) => Self::Unusable(format!("the provider's response is unusable: {why}")),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

type TokenResponse = StandardTokenResponse<IdToken, BasicTokenType>;

type OauthClient<HasTokenUrl> = oauth2::Client<
    BasicErrorResponse,
    TokenResponse,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    HasTokenUrl,
>;

/// The parameters of a sign-in.
pub struct SignIn {
    /// With `offline_access`, it asks for a refresh token.
    pub scopes: Vec<String>,
    /// A node's time, in seconds since 1970. It dates the sign-in if the provider does not.
    pub now_s: Option<u64>,
    /// If true, the person must authenticate even if the provider has a session for them.
    pub is_fresh: bool,
    /// If true, the provider must ask for consent.
    pub asks_consent: bool,
}

impl SignIn {
    fn parameters(&self) -> &'static [(&'static str, &'static str)] {
        match (self.is_fresh, self.asks_consent) {
            (true, true) => &[("prompt", "login consent"), ("max_age", "0")],
            (true, false) => &[("prompt", "login"), ("max_age", "0")],
            (false, true) => &[("prompt", "consent")],
            (false, false) => &[],
        }
    }
}

/// The result of a flow.
#[derive(Default)]
pub struct Tokens {
    /// The token that nodes verify. A refresh need not bring one.
    pub id_token: Option<String>,
    /// The token for the userinfo endpoint.
    pub access_token: String,
    /// The token that obtains the next ones. A refresh without one leaves the previous one valid.
    pub refresh_token: Option<String>,
    /// The granted scopes. A provider may leave them out if it has granted all.
    pub scopes: Option<Vec<String>>,
    /// The lifetime of the access token.
    pub expires_in: Option<Duration>,
}

impl From<TokenResponse> for Tokens {
    fn from(response: TokenResponse) -> Self {
        Self {
            id_token: response.extra_fields().id_token.clone(),
            access_token: response.access_token().secret().clone(),
            refresh_token: response.refresh_token().map(|token| token.secret().clone()),
            scopes: response
                .scopes()
                .map(|scopes| scopes.iter().map(|scope| scope.to_string()).collect()),
            expires_in: response.expires_in(),
        }
    }
}

/// The secrets of one run of the code flow.
#[derive(Serialize, Deserialize)]
pub struct CodeRequest {
    /// The callback must return this value.
    pub state: String,
    /// The ID token must have this `nonce` claim.
    pub nonce: String,
    verifier: String,
    /// The callback's address.
    pub redirect_uri: Url,
    /// See [`SignIn::is_fresh`].
    #[serde(default)]
    pub is_fresh: bool,
}

/// A device code that waits for a person's confirmation.
pub struct DeviceRequest(StandardDeviceAuthorizationResponse, PkceCodeVerifier);

impl DeviceRequest {
    /// Returns the page on which the person enters the code.
    #[must_use]
    pub fn url(&self) -> &Url {
        self.0.verification_uri().url()
    }

    /// Returns the code to enter.
    #[must_use]
    pub fn user_code(&self) -> String {
        self.0.user_code().secret().replace(char::is_control, "")
    }
}

/// An application that is registered with a provider.
pub struct Application {
    https: Client,
    metadata: Metadata,
    oauth: OauthClient<EndpointSet>,
}

impl Application {
    /// Discovers the provider's endpoints.
    ///
    /// # Errors
    /// Discovery fails, or the issuer has no token endpoint.
    pub async fn discover(
        https: Client,
        issuer: &str,
        client_id: &str,
        client_secret: Option<&str>,
    ) -> Result<Self, FlowError> {
        let metadata = Metadata::discover(&https, issuer).await?;
        let token_url = TokenUrl::from_url(endpoint(metadata.token_endpoint.as_ref(), "sign-in")?);
        let mut oauth =
            OauthClient::<EndpointNotSet>::new(ClientId::new(client_id.to_owned())).set_token_uri(token_url);
        if let Some(secret) = client_secret {
            oauth = oauth.set_client_secret(ClientSecret::new(secret.to_owned()));
        }
        let methods = metadata.token_endpoint_auth_methods_supported.as_deref();
        if client_secret.is_none() || lacks(methods, "client_secret_basic") {
            oauth = oauth.set_auth_type(AuthType::RequestBody);
        }
        Ok(Self { https, metadata, oauth })
    }

    /// Begins the code flow with PKCE. Returns the URL for the browser, and the secrets for the callback.
    ///
    /// # Errors
    /// The provider has no authorization endpoint.
    pub fn begin_code_flow(&self, redirect_uri: Url, sign_in: &SignIn) -> Result<(Url, CodeRequest), FlowError> {
        let url = AuthUrl::from_url(endpoint(
            self.metadata.authorization_endpoint.as_ref(),
            "the code flow",
        )?);
        let oauth = self.oauth.clone().set_auth_uri(url);
        let oauth = oauth.set_redirect_uri(RedirectUrl::from_url(redirect_uri.clone()));
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let nonce = credential::new_nonce(sign_in.now_s);
        let mut request = oauth
            .authorize_url(CsrfToken::new_random)
            .add_scopes(self.supported(&sign_in.scopes))
            .add_extra_param("nonce", nonce.clone())
            .set_pkce_challenge(challenge);
        for (name, value) in sign_in.parameters() {
            request = request.add_extra_param(*name, *value);
        }
        if self.lacks_offline_access() && sign_in.scopes.iter().any(|scope| scope == OFFLINE_ACCESS) {
            // Google has this parameter instead of the scope.
            request = request.add_extra_param("access_type", "offline");
        }
        let (url, state) = request.url();
        let secrets = CodeRequest {
            state: state.into_secret(),
            nonce,
            verifier: verifier.into_secret(),
            redirect_uri,
            is_fresh: sign_in.is_fresh,
        };
        Ok((url, secrets))
    }

    /// Exchanges the callback's code. The caller has compared the callback's `state`.
    ///
    /// # Errors
    /// The provider is unreachable, or refuses the code.
    pub async fn exchange_code(&self, request: &CodeRequest, code: &str) -> Result<Tokens, FlowError> {
        self.authenticated(|oauth| async {
            let oauth = oauth.set_redirect_uri(RedirectUrl::from_url(request.redirect_uri.clone()));
            let exchange = oauth
                .exchange_code(AuthorizationCode::new(code.to_owned()))
                .set_pkce_verifier(PkceCodeVerifier::new(request.verifier.clone()));
            Ok(exchange.request_async(&self.https).await?.into())
        })
        .await
    }

    /// Begins the device flow (RFC 8628). Some providers demand PKCE in it, and the others ignore that.
    ///
    /// # Errors
    /// The provider is unreachable, or does not offer the flow to this application.
    pub async fn begin_device_flow(&self, sign_in: &SignIn) -> Result<DeviceRequest, FlowError> {
        let url = endpoint(self.metadata.device_authorization_endpoint.as_ref(), "the device flow")?;
        self.authenticated(|oauth| async {
            let id = missing_client_id(&oauth);
            let oauth = oauth.set_device_authorization_url(DeviceAuthorizationUrl::from_url(url.clone()));
            let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
            let mut request = oauth
                .exchange_device_code()
                .add_scopes(self.supported(&sign_in.scopes))
                .add_extra_param("nonce", credential::new_nonce(sign_in.now_s))
                .add_extra_param("code_challenge", challenge.as_str())
                .add_extra_param("code_challenge_method", "S256");
            for (name, value) in sign_in.parameters() {
                request = request.add_extra_param(*name, *value);
            }
            if let Some(id) = id {
                request = request.add_extra_param("client_id", id);
            }
            Ok(DeviceRequest(request.request_async(&self.https).await?, verifier))
        })
        .await
    }

    /// Polls until the person has confirmed the code.
    ///
    /// # Errors
    /// The person declined, or the code expired.
    pub async fn finish_device_flow(&self, request: &DeviceRequest) -> Result<Tokens, FlowError> {
        let within = request.0.expires_in().min(DEVICE_WITHIN);
        let sleep = |interval: Duration| tokio::time::sleep(interval.clamp(Duration::from_secs(1), DEVICE_WITHIN));
        self.authenticated(|oauth| async move {
            let poll = oauth.exchange_device_access_token(&request.0);
            let mut poll = poll.add_extra_param("code_verifier", request.1.secret());
            if let Some(id) = missing_client_id(&oauth) {
                poll = poll.add_extra_param("client_id", id);
            }
            Ok(poll.request_async(&self.https, sleep, Some(within)).await?.into())
        })
        .await
    }

    /// Obtains new tokens. Without `scopes`, they have those of the sign-in.
    ///
    /// # Errors
    /// The provider is unreachable, or the login has ended.
    pub async fn refresh(&self, refresh_token: &str, scopes: &[String]) -> Result<Tokens, FlowError> {
        self.authenticated(|oauth| async move {
            let token = RefreshToken::new(refresh_token.to_owned());
            let request = oauth.exchange_refresh_token(&token).add_scopes(self.supported(scopes));
            Ok(request.request_async(&self.https).await?.into())
        })
        .await
    }

    /// Revokes a refresh token (RFC 7009).
    ///
    /// # Errors
    /// The provider is unreachable, or has no revocation endpoint.
    pub async fn revoke(&self, refresh_token: &str) -> Result<(), FlowError> {
        let url = endpoint(self.metadata.revocation_endpoint.as_ref(), "revoking a login")?;
        self.authenticated(|oauth| async {
            let oauth = oauth.set_revocation_url(RevocationUrl::from_url(url.clone()));
            let request = oauth.revoke_token(RefreshToken::new(refresh_token.to_owned()).into());
            let request = request.map_err(|error| FlowError::Unusable(error.to_string()))?;
            Ok(request.request_async(&self.https).await?)
        })
        .await
    }

    /// Returns the claims at the userinfo endpoint, or null if the provider has none.
    ///
    /// # Errors
    /// The provider is unreachable, or refuses the access token.
    pub async fn userinfo(&self, access_token: &str) -> Result<Value, FlowError> {
        let Some(url) = self.metadata.userinfo_endpoint.as_ref().map(Url::as_str) else {
            return Ok(Value::Null);
        };
        let request = Request::get(url).header(header::AUTHORIZATION, format!("Bearer {access_token}"));
        let request = request.body(Vec::new()).map_err(|error| Error::new(url, error))?;
        let response = self.https.send(request).await?;
        if matches!(response.status().as_u16(), 400 | 401 | 403) {
            return Err(FlowError::refused("invalid_token", ""));
        }
        let body = body_if_ok(url, response)?;
        // The response may be a JWT. TLS has already proved its origin.
        let signed = || credential::unverified_claims(&String::from_utf8_lossy(&body));
        Ok(responses::members(&body).map_or_else(signed, Value::Object))
    }

    /// Makes a call. If the provider refuses the client secret in a header, repeats the call with it in the body.
    async fn authenticated<T, F>(&self, call: impl Fn(OauthClient<EndpointSet>) -> F) -> Result<T, FlowError>
    where
        F: Future<Output = Result<T, FlowError>>,
    {
        let is_in_header = matches!(self.oauth.auth_type(), AuthType::BasicAuth);
        let refusals = ["invalid_client", "unauthorized_client", "invalid_request"];
        match call(self.oauth.clone()).await {
            Err(error) if is_in_header && refusals.iter().any(|code| error.is(code)) => {}
            result => return result,
        }
        call(self.oauth.clone().set_auth_type(AuthType::RequestBody)).await
    }

    /// Returns true if the provider does not know the scope `offline_access`.
    #[must_use]
    pub fn lacks_offline_access(&self) -> bool {
        lacks(self.metadata.scopes_supported.as_deref(), OFFLINE_ACCESS)
    }

    /// Returns the scopes, without `offline_access` if the provider would refuse it.
    fn supported(&self, scopes: &[String]) -> Vec<Scope> {
        let is_supported = |scope: &&String| *scope != OFFLINE_ACCESS || !self.lacks_offline_access();
        scopes.iter().filter(is_supported).cloned().map(Scope::new).collect()
    }
}

/// Returns the client id if the `oauth2` crate leaves it out of a request's body.
fn missing_client_id(oauth: &OauthClient<EndpointSet>) -> Option<String> {
    matches!(oauth.auth_type(), AuthType::BasicAuth).then(|| oauth.client_id().to_string())
}

/// Returns true if the provider publishes a list, and `wanted` is not in it.
fn lacks(list: Option<&[String]>, wanted: &str) -> bool {
    list.is_some_and(|list| !list.iter().any(|item| item == wanted))
}

fn endpoint(url: Option<&Url>, purpose: &str) -> Result<Url, FlowError> {
    let url = url.filter(|url| url.scheme() == "https").cloned();
    url.ok_or_else(|| FlowError::Unusable(format!("the provider has no HTTPS endpoint for {purpose}")))
}
