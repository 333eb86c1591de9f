//! The stages between HTTP and a service. [`Pipeline::run_stages`] calls them in order.
//! A request changes nothing until it has passed all of them.

mod access_log;
mod auth_failures;
mod authenticate;
mod authorize;
mod builtin;
mod console;
mod context;
mod credentials;
mod deadlines;
mod dispatch;
mod forwarder;
mod health_watch;
mod link;
mod regions;
mod route;
mod sign_in;
mod target;

use std::{
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt as _;
use http::{HeaderMap, HeaderValue, Request, Response, header, request::Parts as Head};
use proto::{
    codes::Code,
    methods::{Method, ResponseForm},
    names,
};
use raft::env::Dial;
use statemachine::ClusterId;
use tokio::{sync::Semaphore, time::Instant};
use tonic::body::Body;
use tracing::Instrument as _;

pub(crate) use self::builtin::is_probe;
use self::{
    access_log::{ApiKind, Exchange},
    context::RequestContext,
    forwarder::Forwarder,
    regions::ClusterForwarder,
    target::{RequestTarget, RpcForm},
};
use crate::{
    Error,
    auth::{Proof, session::Secret},
    core::Core,
    limits::{
        auth_throttle::AuthThrottle,
        connection::{AnonymousWatchers, Connection, RouterConnections},
        permits::{Permit, Quota},
    },
    rest::{self, router::Router},
    services::grpc::{self, Services},
    telemetry::{
        metrics::{DowngradeLabels, GaugeGuard},
        trace,
    },
    watch,
    wire::{
        body::{self, IncomingBody, RequestBody},
        control,
        headers::{self, REQUEST_ID},
        outgoing::{self, RequestGuards, ResponseBody},
        transport,
    },
};

/// Serves the requests of all connections.
pub(crate) struct Pipeline {
    pub(crate) core: Arc<Core>,
    router: Router,
    auth_throttle: AuthThrottle,
    forwarder: Forwarder,
    clusters: ClusterForwarder,
    /// Calls in flight on the link, by sending cluster.
    link_calls: Arc<Quota<ClusterId>>,
    anonymous_watchers: AnonymousWatchers,
    pub(crate) routers: RouterConnections,
    /// Permits for requests that wait for an identity provider.
    sign_ins: Semaphore,
    services: Services,
    watches: Arc<watch::Hub>,
    /// The `Alt-Svc` value that advertises HTTP/3 to TCP clients.
    http3: Option<HeaderValue>,
    /// Number of request ids generated so far.
    requests: AtomicU64,
}

/// The body and the permit of a request. They outlive the stages, so that the body of a refused request can be drained.
#[derive(Default)]
struct RequestResources {
    /// None once a stage has taken the body.
    body: Option<IncomingBody>,
    permit: Option<Permit>,
    /// True for an open health watch or stream of heartbeats, which does not count as a request in flight.
    is_open_stream: bool,
}

impl RequestResources {
    fn take_body(&mut self, bytes_max: usize) -> RequestBody {
        match self.body.take() {
            Some(body) => RequestBody::network(body, bytes_max),
            None => RequestBody::memory(Bytes::new()),
        }
    }
}

impl Pipeline {
    pub(crate) fn new(
        core: Arc<Core>,
        watches: Arc<watch::Hub>,
        dial: Arc<dyn Dial>,
    ) -> Result<Self, tonic_reflection::server::Error> {
        let connect_within = Duration::from_millis(core.config.deadlines.forward_connect_ms);
        let forwarder = |connect_within| {
            let (handle, clock) = (core.handle.clone(), Arc::clone(&core.clock));
            Forwarder::new(Arc::clone(&dial), handle, clock, connect_within, core.aborted.clone())
        };
        Ok(Self {
            router: Router::new(),
            auth_throttle: AuthThrottle::new(&core.config.limits),
            forwarder: forwarder(connect_within),
            clusters: ClusterForwarder::new(forwarder(connect_within.min(regions::CONNECT_WITHIN))),
            link_calls: Quota::new(link::CALLS_PER_CLUSTER_MAX),
            anonymous_watchers: AnonymousWatchers::new(&core.config.limits),
            routers: RouterConnections::default(),
            sign_ins: Semaphore::new(sign_in::CONCURRENT_MAX),
            services: Services::new(Arc::clone(&core), Arc::clone(&watches))?,
            watches,
            http3: core.config.http3_port.and_then(alt_svc),
            requests: AtomicU64::new(0),
            core,
        })
    }

    /// Serves one request. Errors and panics become responses.
    pub(crate) async fn serve(
        &self,
        connection: &Connection,
        request: Request<IncomingBody>,
    ) -> Response<ResponseBody> {
        let (busy, counted) = (connection.mark_busy(), GaugeGuard::new(&self.core.metrics.in_flight));
        let (head, body) = request.into_parts();
        let mut exchange = self.begin_exchange(connection, &head);
        let path = head.uri.path_and_query().cloned();
        // A client that waits for `100 Continue` sends no body if it is refused.
        let expects_continue = head.headers.contains_key(header::EXPECT);
        let mut resources = RequestResources {
            body: Some(body),
            ..RequestResources::default()
        };
        let is_head = head.method == http::Method::HEAD;
        let is_session_read = is_session_read(&head);
        let request_id = exchange.request_id.clone();
        // The span has error level so that log lines of every level carry the request id.
        let span = tracing::error_span!("request", request_id = %request_id);
        let transport = exchange.transport;
        if !exchange.is_link {
            exchange.span =
                span.in_scope(|| trace::request_span(&head.headers, &request_id, exchange.api.as_str(), transport));
        }
        let traced = exchange.span.clone();
        let routing = headers::routing_version(&head.headers).ok().flatten();
        let result = AssertUnwindSafe(async {
            match sign_in::is_step(&head) {
                true => Ok(Box::pin(self.sign_in(&mut exchange, connection, &head)).await),
                false => self.run_stages(&mut exchange, connection, head, &mut resources).await,
            }
        });
        let result = result.catch_unwind().instrument(traced).instrument(span);
        let result = tokio::select! {
            // Polled first: a stage that notices the shutdown itself returns a more precise error.
            biased;
            result = result => Some(result),
            () = self.core.aborted.cancelled() => None,
        };
        let result = result.unwrap_or_else(|| Ok(Err(aborted_error(exchange.method))));
        let result = result.unwrap_or_else(|panic| Err(self.core.metrics.panics.record(&exchange.request_id, &*panic)));
        let mut response = match result {
            Ok(response) => response,
            Err(error) => {
                let should_drain = !expects_continue && !self.core.aborted.is_cancelled();
                if let Some(body) = resources.body.take().filter(|_| should_drain) {
                    self.drain(body, &mut resources.permit).await;
                }
                let path = path.as_ref().map_or("/", |path| path.as_str());
                error_response(error, &exchange, path, is_session_read)
            }
        };
        if is_head {
            response = outgoing::without_body(response);
        }
        self.put_headers(&exchange, routing, response.headers_mut());
        exchange.finish(&response, &self.core.metrics);
        let guards = RequestGuards {
            busy,
            _counted: (!exchange.is_open_watch(&response) && !resources.is_open_stream).then_some(counted),
            _permit: resources.permit,
        };
        let panics = self.core.metrics.panics.clone();
        response.map(|body| ResponseBody::new(body, guards, panics, exchange.request_id))
    }

    /// Adds the headers that any response may have. `routing` is the version of the client's routing table.
    fn put_headers(&self, exchange: &Exchange, routing: Option<u64>, headers: &mut HeaderMap) {
        if let Ok(id) = HeaderValue::from_str(&exchange.request_id) {
            headers.insert(REQUEST_ID, id);
        }
        if let Some(http3) = self.http3.as_ref().filter(|_| exchange.transport != transport::H3) {
            headers.insert(header::ALT_SVC, http3.clone());
        }
        if exchange.may_stream {
            headers.insert(names::STREAM, HeaderValue::from_static("true"));
        }
        if let Some(known) = routing.filter(|_| exchange.principal.is_some()) {
            self.put_routing(known, headers);
            self.core.put_nodes(exchange.method, headers);
        }
    }

    /// Runs the stages in order.
    async fn run_stages(
        &self,
        exchange: &mut Exchange,
        connection: &Connection,
        mut head: Head,
        resources: &mut RequestResources,
    ) -> Result<Response<Body>, Error> {
        let limit = self.core.config.limits.header_bytes_max as usize;
        if exchange.transport == transport::H3 && headers::block_bytes(&head.headers) > limit {
            return Err(headers::too_large(limit));
        }
        if exchange.is_link {
            exchange.fallback_action = "link";
            if credentials::is_call(&head) {
                return Box::pin(self.serve_credentials(connection, exchange.transport, &head, resources)).await;
            }
            return self.serve_link(connection, exchange.transport, &head, resources).await;
        }
        let target = self.resolve(exchange, &head)?;
        self.check_content_length(&head)?;
        if head.uri.path() == health_watch::PATH
            && let Some(permit) = connection.health_watches.take(())
            && self.admit_health_watch(exchange, connection, &mut head).await?
        {
            return self.open_health_watch(permit, head, resources).await;
        }
        if let RequestTarget::Builtin(builtin) = target
            && builtin.allows_anonymous(&head)
        {
            if !is_probe(&head.uri) {
                resources.permit = Some(self.core.permits.anonymous()?);
            }
            return self.serve_anonymous(builtin, head, resources).await;
        }

        let caller = self.authenticate_or_audit(exchange, connection, &mut head).await?;
        exchange.principal = Some(Arc::clone(&caller.principal));
        exchange.may_stream = caller.principal.proof == Proof::PeerSecret
            && caller.hop.is_none()
            && exchange.transport == transport::H2
            && matches!(exchange.api, ApiKind::Grpc)
            && matches!(headers::wants_forwarding(&head.headers), Ok(false));
        connection.mark_authenticated();

        resources.permit = Some(self.admit(exchange, &caller, &target)?);
        let (method, form) = match target {
            RequestTarget::Rpc(method, form) => (method, form),
            RequestTarget::Builtin(builtin) => {
                return self.serve_builtin(builtin, &caller.principal, head, resources).await;
            }
        };
        if let Err(error) = authorize::check(method, &caller, &head) {
            self.audit_denial(exchange, method, &form, resources, &error).await;
            return Err(error);
        }
        self.core.check_minimum_level(method)?;

        if method.form == ResponseForm::Events {
            self.admit_watcher(connection, &caller)?;
        }

        control::check_headers(&head.headers)?;
        let deadline = deadlines::for_request(&self.core.config.deadlines, &head, Some(method))?;
        let context = RequestContext {
            exchange,
            caller,
            method,
            head,
            deadline,
        };
        let response = match form {
            RpcForm::Grpc(service) => self.dispatch_grpc(context, service, resources).await?,
            RpcForm::HeartbeatStream => self.dispatch_heartbeat_stream(context, resources).await?,
            RpcForm::Rest(variables) => self.dispatch_rest(context, &variables, resources).await?,
        };
        // An open watch holds a watch permit instead of a request permit.
        if method.form == ResponseForm::Events {
            resources.permit = None;
        }
        Ok(response)
    }

    /// Starts the access log entry, and counts a transport downgrade if the client reports one.
    fn begin_exchange(&self, connection: &Connection, head: &Head) -> Exchange {
        let exchange = Exchange {
            started: Instant::now(),
            api: if grpc::is_grpc(head) {
                ApiKind::Grpc
            } else {
                ApiKind::Rest
            },
            request_id: headers::request_id(&head.headers).map_or_else(|| self.next_request_id(), str::to_owned),
            transport: transport::of(head.version),
            address: connection.info.peer,
            method: None,
            fallback_action: "none",
            principal: None,
            forwarded: false,
            may_stream: false,
            is_link: link::is_link(head) || credentials::is_call(head),
            span: tracing::Span::none(),
        };
        if exchange.transport != transport::H3
            && let Some(reason) = headers::downgrade_label(&head.headers)
        {
            let labels = DowngradeLabels { reason };
            self.core.metrics.downgrades.get_or_create(&labels).inc();
        }
        exchange
    }

    /// Generates an id for a request that has none. It uses no randomness, so that simulations are repeatable.
    fn next_request_id(&self) -> String {
        let count = self.requests.fetch_add(1, Ordering::Relaxed);
        format!("{}-{:x}-{count:x}", self.core.handle.node(), self.core.clock.wall_ms())
    }

    fn check_content_length(&self, head: &Head) -> Result<(), Error> {
        let length = head
            .headers
            .get(header::CONTENT_LENGTH)
            .and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        let limit = self.core.config.limits.body_bytes_max;
        if length.is_some_and(|length| length > limit as u64) {
            return Err(body::too_large(limit));
        }
        Ok(())
    }

    /// Reads and discards the body of a refused request, if a permit is available.
    async fn drain(&self, body: IncomingBody, permit: &mut Option<Permit>) {
        if permit.is_none() {
            *permit = self.core.permits.anonymous().ok();
        }
        if permit.is_some() {
            body::drain(body, self.core.config.limits.drain_bytes_max, self.drain_within()).await;
        }
    }

    fn drain_within(&self) -> Duration {
        Duration::from_millis(self.core.config.deadlines.drain_ms)
    }
}

/// Returns true for a GET whose credential is a session cookie. During an outage, the node may be unable to verify it.
fn is_session_read(head: &Head) -> bool {
    head.method == http::Method::GET
        && !head.headers.contains_key(header::AUTHORIZATION)
        && matches!(Secret::from_headers(&head.headers), Ok(Some(_)))
}

/// Returns the response for a refused request, in the form that its client can act on.
fn error_response(error: Error, exchange: &Exchange, path: &str, is_session_read: bool) -> Response<Body> {
    let is_event_source = is_session_read
        && exchange
            .method
            .is_some_and(|method| method.form == ResponseForm::Events);
    match exchange.api {
        ApiKind::Grpc => grpc::error_response(error, &exchange.request_id),
        ApiKind::Rest if is_event_source && error.is_retryable() => rest::retry_stream(&error, &exchange.request_id),
        ApiKind::Rest => error.into_response(&exchange.request_id, path),
    }
}

/// Returns the error for a request that was still running when the server stopped.
fn aborted_error(method: Option<&Method>) -> Error {
    let detail = "this node stopped before the request completed";
    match method.is_some_and(|method| method.mutation) {
        true => Error::uncertain(Code::Unavailable, detail).with_retry_advice(false),
        false => Error::new(Code::Unavailable, detail).hint("ask another node"),
    }
}

/// Returns the `Alt-Svc` value (RFC 7838) that advertises QUIC on this port for a day.
fn alt_svc(port: u16) -> Option<HeaderValue> {
    HeaderValue::from_str(&format!("h3=\":{port}\"; ma=86400")).ok()
}
