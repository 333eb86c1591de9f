//! The console's sign-in through an OpenID Connect provider: the code flow, which ends in a browser session.
//!
//! The secrets of a flow are in a cookie, so the callback may reach any node behind the same address.

use std::sync::Arc;

use api_https::{
    Url, form_urlencoded,
    oidc::{CodeRequest, FlowError, OFFLINE_ACCESS, SignIn, credential},
};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts as Head};
use http_body_util::BodyExt as _;
use proto::codes::Code;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};
use tonic::body::Body;

use super::{Pipeline, RequestResources, access_log::Exchange, console};
use crate::{
    Error,
    auth::{browser, provider::Provider, unauthenticated},
    limits::connection::Connection,
    wire::body::full,
};

const START: &str = "/meshkit/login/start";
const CALLBACK: &str = "/meshkit/login/callback";

/// Maximum number of requests that wait for a provider at once.
pub(super) const CONCURRENT_MAX: usize = 16;
const COOKIE: &str = "__Host-meshkit-login";
/// The time that a person has to sign in at the provider, in seconds.
const FLOW_S: u64 = 900;

/// Returns true for a request that [`Pipeline::sign_in`] serves.
pub(super) fn is_step(head: &Head) -> bool {
    head.method == Method::GET && matches!(head.uri.path(), START | CALLBACK)
}

impl Pipeline {
    /// Serves [`START`] or [`CALLBACK`]. A person reads the response, so a refusal is a page.
    pub(super) async fn sign_in(
        &self,
        exchange: &mut Exchange,
        connection: &Connection,
        head: &Head,
    ) -> Response<Body> {
        exchange.fallback_action = "login";
        let result = async {
            let _permit = self.sign_ins.try_acquire().map_err(|_| {
                Error::new(Code::ResourceExhausted, "too many sign-ins wait for their provider")
                    .hint("try again, or sign in with a token")
            })?;
            if head.uri.path() == START {
                let issuer = parameter(head, "issuer").unwrap_or_default();
                return self.start_sign_in(&issuer, callback_url(head)?, false).await;
            }
            let redeemed = self.redeem_code(exchange, head).await;
            let (issuer, request, bearer) = redeemed.inspect_err(|error| self.count_auth_failure(exchange, error))?;
            match self.begin_session(exchange, connection, head, &bearer).await {
                // The person's session at the provider is older than a revocation.
                Err(error) if error.code() == Code::CredentialExpired && !request.is_fresh => {
                    self.start_sign_in(&issuer, request.redirect_uri, true).await
                }
                result => result,
            }
        };
        result.await.unwrap_or_else(|error| {
            let status = StatusCode::from_u16(error.code().http()).unwrap_or_default();
            console::refusal_page(status, &error.problem().detail, &error.problem().hint)
        })
    }

    async fn start_sign_in(&self, issuer: &str, callback: Url, is_fresh: bool) -> Result<Response<Body>, Error> {
        let provider = self.provider(issuer)?;
        // The console needs no refresh token.
        let scopes = provider
            .config
            .login_scopes
            .iter()
            .filter(|scope| *scope != OFFLINE_ACCESS);
        let sign_in = SignIn {
            scopes: scopes.cloned().collect(),
            now_s: Some(self.core.clock.wall_ms() / 1000),
            is_fresh,
            asks_consent: false,
        };
        let application = provider.application().await.map_err(flow_error)?;
        let (url, request) = application.begin_code_flow(callback, &sign_in).map_err(flow_error)?;
        let flow = BASE64_URL_SAFE_NO_PAD.encode(json!([provider.config.issuer, request]).to_string());
        redirect(url.as_str(), &[flow_cookie(&flow, FLOW_S)])
    }

    /// Exchanges the callback's code, and returns the issuer, the flow and the unverified bearer token.
    async fn redeem_code(&self, exchange: &Exchange, head: &Head) -> Result<(String, CodeRequest, String), Error> {
        let (issuer, request) = flow_of(head).ok_or_else(|| {
            let detail = "this browser began no such sign-in, or it has expired or was already used";
            Error::new(Code::Unauthenticated, detail).hint("sign in again, in one tab and with cookies allowed")
        })?;
        // RFC 9207: a code must not go to another provider than the one that issued it.
        if parameter(head, "iss").is_some_and(|named| named != issuer) {
            return Err(Error::new(Code::Unauthenticated, "another provider responded").hint("sign in again"));
        }
        let Some(code) = parameter(head, "code") else {
            let [error, description] = ["error", "error_description"].map(|name| parameter(head, name));
            let refusal = FlowError::refused(&error.unwrap_or_default(), &description.unwrap_or_default());
            return Err(flow_error(refusal));
        };
        self.auth_throttle.take(exchange.address, Instant::now())?;
        let provider = self.provider(&issuer)?;
        let application = provider.application().await.map_err(flow_error)?;
        let tokens = application.exchange_code(&request, &code).await.map_err(flow_error)?;
        let id_token = tokens.id_token.ok_or_else(|| flow_error(FlowError::no_id_token()))?;
        provider.check_nonce(&id_token, &request.nonce)?;
        let bearer = credential::join(&id_token, &tokens.access_token, &provider.claim_names);
        Ok((issuer, request, bearer))
    }

    /// Passes the token through the stages as a `POST /meshkit/session`, so that the leader verifies it too.
    async fn begin_session(
        &self,
        exchange: &mut Exchange,
        connection: &Connection,
        callback: &Head,
        bearer: &str,
    ) -> Result<Response<Body>, Error> {
        let request = Request::post("/meshkit/session")
            .version(callback.version)
            .header(header::AUTHORIZATION, format!("Bearer {bearer}"))
            .header(header::CONTENT_TYPE, "application/json")
            .body(());
        let (head, ()) = request
            .map_err(|_| unauthenticated("the token is malformed"))?
            .into_parts();
        let mut resources = RequestResources::default();
        let response = self.run_stages(exchange, connection, head, &mut resources).await?;
        if let Some(Ok(session)) = response.headers().get(header::SET_COOKIE).map(HeaderValue::to_str) {
            return redirect(console::ROOT, &[session.to_owned(), flow_cookie("", 0)]);
        }
        let status = response.status();
        let body = timeout(self.drain_within(), response.into_body().collect()).await;
        let problem = body
            .ok()
            .and_then(|body| serde_json::from_slice(&body.ok()?.to_bytes()).ok());
        let problem: Value = problem.unwrap_or_default();
        let [detail, hint] = ["detail", "hint"].map(|field| problem[field].as_str().unwrap_or_default());
        Ok(console::refusal_page(status, detail, hint))
    }

    fn provider(&self, issuer: &str) -> Result<Arc<Provider>, Error> {
        let mut providers = self.core.auth.sign_in_providers().into_iter();
        providers
            .find(|provider| provider.config.issuer == issuer)
            .ok_or_else(|| {
                Error::invalid("issuer", "this node has no such provider").hint("choose one on the sign-in page")
            })
    }
}

/// Returns the redirect URI. The page names its own origin, because a proxy may rewrite `Host`.
/// A false origin gains nothing: the provider accepts only registered ones, and a code needs this browser's cookie.
fn callback_url(head: &Head) -> Result<Url, Error> {
    let addressed =
        || browser::own_origin(&head.uri, &head.headers).map(|(host, port)| format!("https://{host}:{port}"));
    let origin = parameter(head, "origin").or_else(addressed);
    let url = origin.and_then(|origin| Url::parse(&origin).ok()?.join(CALLBACK).ok());
    url.filter(|url| url.scheme() == "https")
        .ok_or_else(|| Error::invalid("origin", "the console needs an address that starts with https://"))
}

fn parameter(head: &Head, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(head.uri.query()?.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

/// Returns the issuer and the secrets in the request's cookie, if the request's `state` matches them.
fn flow_of(head: &Head) -> Option<(String, CodeRequest)> {
    let cookie = browser::cookies(&head.headers, COOKIE).next()?;
    let flow: (String, CodeRequest) = serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(cookie).ok()?).ok()?;
    verify_slices_are_equal(parameter(head, "state")?.as_bytes(), flow.1.state.as_bytes()).ok()?;
    Some(flow)
}

/// The provider's redirect is cross-site, so a browser would withhold a `Strict` cookie.
fn flow_cookie(value: &str, seconds: u64) -> String {
    format!("{COOKIE}={value}; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age={seconds}")
}

fn redirect(location: &str, cookies: &[String]) -> Result<Response<Body>, Error> {
    let mut response = Response::builder()
        .status(StatusCode::SEE_OTHER)
        .header(header::LOCATION, location.as_bytes())
        .header(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))
        .header(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    for cookie in cookies {
        response = response.header(header::SET_COOKIE, cookie);
    }
    let response = response.body(full(Bytes::new()));
    response.map_err(|_| Error::internal("cannot encode the redirect"))
}

fn flow_error(error: FlowError) -> Error {
    match error {
        FlowError::Unreachable(_) | FlowError::Unusable(_) => {
            Error::new(Code::Unavailable, error.to_string()).hint("try again, or sign in with a token")
        }
        FlowError::Refused { .. } => Error::new(Code::Unauthenticated, error.to_string())
            .hint("sign in again; if that fails too, check the application's client id and secret at the provider"),
    }
}
