//! Endpoints outside the contract: liveness, readiness, metrics, OpenAPI, the console, gRPC health and gRPC reflection.

use std::{sync::LazyLock, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header, request::Parts as Head};
use proto::methods::Scope;
use serde_json::json;
use statemachine::Role;
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;

use super::{Pipeline, RequestResources, console, deadlines, health_watch};
use crate::{
    Error,
    auth::Principal,
    core::Core,
    rest::openapi,
    services::grpc::ServiceId,
    telemetry::metrics,
    wire::body::{DeadlineBody, RequestBody, full},
};

/// Time limit of an anonymous health check, which must not keep a permit from other clients.
pub(super) const ANONYMOUS_WITHIN: Duration = Duration::from_secs(2);
/// Body limit of an anonymous health check.
pub(super) const ANONYMOUS_BYTES_MAX: usize = 1024;

/// The OpenAPI document. It is rendered on its first request, to keep it out of a node's start.
static OPENAPI: LazyLock<Bytes> = LazyLock::new(|| openapi::document().to_string().into());

/// Returns true for a liveness or readiness probe. It costs almost nothing, and no limit refuses it.
pub(crate) fn is_probe(uri: &Uri) -> bool {
    matches!(uri.path(), "/livez" | "/readyz") && uri.query().is_none()
}

/// An endpoint outside the contract.
#[derive(Clone, Copy)]
pub(super) enum Builtin {
    Page(SystemPage),
    /// Health or reflection.
    Grpc(ServiceId),
}

impl Builtin {
    /// Returns true if the request needs no credential. A health watch needs one if it is over a quota.
    pub(super) fn allows_anonymous(self, head: &Head) -> bool {
        match self {
            Self::Page(page) => match page {
                SystemPage::Live
                | SystemPage::Ready
                | SystemPage::OpenApi
                | SystemPage::Console
                | SystemPage::Providers => true,
                SystemPage::Metrics => false,
            },
            Self::Grpc(service) => service == ServiceId::Health && head.uri.path() != health_watch::PATH,
        }
    }
}

impl Pipeline {
    /// Serves an endpoint for which [`Builtin::allows_anonymous`] is true.
    pub(super) async fn serve_anonymous(
        &self,
        builtin: Builtin,
        head: Head,
        resources: &mut RequestResources,
    ) -> Result<Response<Body>, Error> {
        match builtin {
            Builtin::Page(page) => render(page, &self.core, &head).await,
            Builtin::Grpc(service) => {
                let request = Request::from_parts(head, resources.take_body(ANONYMOUS_BYTES_MAX));
                self.call_builtin(service, request, Instant::now() + ANONYMOUS_WITHIN)
                    .await
            }
        }
    }

    /// Serves an endpoint if the principal holds its scope.
    pub(super) async fn serve_builtin(
        &self,
        builtin: Builtin,
        principal: &Principal,
        head: Head,
        resources: &mut RequestResources,
    ) -> Result<Response<Body>, Error> {
        match builtin {
            Builtin::Page(page) => {
                principal.require(Scope::Observe)?;
                render(page, &self.core, &head).await
            }
            Builtin::Grpc(service) => {
                if principal.limited.is_empty() {
                    principal.require(Scope::Read)?;
                }
                let deadline = deadlines::for_request(&self.core.config.deadlines, &head, None)?;
                let body = resources.take_body(self.core.config.limits.body_bytes_max);
                self.call_builtin(service, Request::from_parts(head, body), deadline)
                    .await
            }
        }
    }

    /// Calls health or reflection. The response ends at the deadline or when the server stops.
    async fn call_builtin(
        &self,
        service: ServiceId,
        request: Request<RequestBody>,
        deadline: Instant,
    ) -> Result<Response<Body>, Error> {
        let response = timeout_at(deadline, self.services.call(service, request)).await;
        let response = response.map_err(|_| deadlines::deadline_error())?;
        Ok(response.map(|body| Body::new(DeadlineBody::new(body, deadline, self.core.stop.clone()))))
    }
}

/// A page that is not an RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SystemPage {
    /// Liveness: the process responds.
    Live,
    /// Readiness: there is a leader, and a state to serve.
    Ready,
    /// Metrics in the Prometheus text format.
    Metrics,
    /// The OpenAPI document.
    OpenApi,
    /// The files of the web console.
    Console,
    /// The identity providers through which people can sign in.
    Providers,
}

impl SystemPage {
    pub(super) fn of(head: &Head) -> Option<Self> {
        match head.uri.path() {
            "/livez" => Some(Self::Live),
            "/readyz" => Some(Self::Ready),
            "/metrics" => Some(Self::Metrics),
            "/openapi.json" => Some(Self::OpenApi),
            "/meshkit/login" => Some(Self::Providers),
            _ => console::is_console_request(head).then_some(Self::Console),
        }
    }

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Live => "livez",
            Self::Ready => "readyz",
            Self::Metrics => "metrics",
            Self::OpenApi => "openapi",
            Self::Console => "console",
            Self::Providers => "login",
        }
    }
}

/// Returns the reason why the node is not ready, or not in the role that `?role=` asks for. It names no cluster.
async fn unready_reason(core: &Core, head: &Head) -> Result<Option<String>, Error> {
    let mut parameters = head.uri.query().unwrap_or_default().split('&');
    let Some(role) = parameters.find_map(|parameter| parameter.strip_prefix("role=")) else {
        return Ok(core.unready_reason());
    };
    let has_role = match role {
        // Only the leader knows if the cluster holds its lease.
        "active" => !core.is_standby() && core.read_active(Instant::now() + ANONYMOUS_WITHIN).await.is_ok(),
        "passive" => core.handle.view().state().role() == Role::Passive,
        _ => return Err(Error::invalid("role", "expected active or passive")),
    };
    let other_role = || (!has_role).then(|| format!("this cluster is not {role}"));
    Ok(core.unready_reason().or_else(other_role))
}

/// Returns the JSON document that lists the providers for `mesh login` and the sign-in page.
fn providers(core: &Core) -> Bytes {
    let providers = core.auth.sign_in_providers();
    let providers = providers.iter().map(|provider| {
        let config = &provider.config;
        let client_id = config.cli_client_id.as_ref().unwrap_or(&config.client_id);
        json!({
            "issuer": config.issuer,
            "clientId": client_id,
            "scopes": config.login_scopes,
            "claims": provider.claim_names,
            "time": core.clock.wall_ms() / 1000,
        })
    });
    json!({ "providers": providers.collect::<Vec<_>>() }).to_string().into()
}

/// Renders a page. Makes no access check.
async fn render(page: SystemPage, core: &Core, head: &Head) -> Result<Response<Body>, Error> {
    let plain = "text/plain; charset=utf-8";
    let (status, kind, body) = match page {
        SystemPage::Live => match core.handle.pace() {
            pace if pace.is_stuck() => {
                let text = format!("not live: {pace}\n");
                (StatusCode::SERVICE_UNAVAILABLE, plain, Bytes::from(text))
            }
            _ => (StatusCode::OK, plain, Bytes::from_static(b"ok\n")),
        },
        SystemPage::Ready => match unready_reason(core, head).await? {
            None => (StatusCode::OK, plain, Bytes::from_static(b"ok\n")),
            Some(why) => {
                let text = format!("not ready: {why}\n");
                (StatusCode::SERVICE_UNAVAILABLE, plain, Bytes::from(text))
            }
        },
        SystemPage::Metrics => {
            let text = metrics::render(&core.registry.lock());
            let text = text.map_err(|_| Error::internal("cannot encode the metrics"))?;
            (
                StatusCode::OK,
                "text/plain; version=0.0.4; charset=utf-8",
                Bytes::from(text),
            )
        }
        SystemPage::OpenApi => (StatusCode::OK, "application/json", OPENAPI.clone()),
        SystemPage::Providers => (StatusCode::OK, "application/json", providers(core)),
        SystemPage::Console => return console::respond(head),
    };
    let mut response = Response::new(full(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}
