//! The way of a request: to the local service if this agent owns its key, and otherwise to the owner's agent.
//!
//! A request is repeated only if it has provably not reached a service.

pub(crate) mod local;
mod running;

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api_client::{Result, Route, Router};
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING},
    request::Parts,
};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::local::Local;
use crate::{
    http::{
        client::{Client, SendError},
        headers,
        replay::{Attempt, Upload},
        reply::{self, Body},
        websocket,
    },
    key::KeySource,
    metrics::Metrics,
    options::RoutingOptions,
};

/// Maximum number of requests that wait for an owner.
const HELD_MAX: i64 = 10_000;
/// The first and the longest pause between two attempts. A change of the key's route ends a pause.
const BACKOFF_MIN: Duration = Duration::from_millis(4);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

pub(crate) struct Relay {
    pub router: Router,
    namespace: String,
    keys: Vec<KeySource>,
    /// `None` in a proxy.
    local: Option<Arc<Local>>,
    agents: Client,
    hold: Duration,
    drain: Duration,
    response_timeout: Duration,
    metrics: Arc<Metrics>,
    /// True once clients should move to another connection.
    is_leaving: AtomicBool,
    /// Closes the WebSockets that are forwarded.
    pub closing: CancellationToken,
}

/// A request without the headers of its connection, and without any that a client may have forged.
struct Call {
    head: Parts,
    upload: Upload,
    upgrade: Option<OnUpgrade>,
    is_grpc: bool,
}

/// The reason why a request gets no response from a service.
enum Failure {
    Invalid(String),
    /// It was forwarded to this agent, which does not own its key.
    NotOwner,
    /// It has not reached a service.
    Refused(String),
    /// It may have had an effect.
    Broken(String),
    TimedOut,
}

impl From<SendError> for Failure {
    fn from(error: SendError) -> Self {
        match error {
            SendError::NotSent(why) => Self::Refused(why),
            SendError::Broken(why) => Self::Broken(why),
        }
    }
}

type Outcome = std::result::Result<Response<Body>, Failure>;

/// Counts one request as held.
struct HeldRequest<'a>(&'a Gauge);

impl Drop for HeldRequest<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Relay {
    pub fn new(
        options: &RoutingOptions,
        (router, namespace): (Router, &str),
        local: Option<Arc<Local>>,
        metrics: Arc<Metrics>,
    ) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            router,
            namespace: namespace.to_owned(),
            keys: options.key_sources()?,
            local,
            agents: Client::new(&options.tls)?,
            hold: options.hold,
            drain: options.drain,
            response_timeout: options.response_timeout,
            metrics,
            is_leaving: AtomicBool::new(false),
            closing: CancellationToken::new(),
        }))
    }

    /// Makes each further HTTP/1.1 response close its connection, so that no client sends into a closing one later.
    pub fn begin_leaving(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    pub fn key_of(&self, target: &Uri, headers: &HeaderMap) -> std::result::Result<Option<Vec<u8>>, String> {
        let mut found = self.keys.iter().map(|source| source.find(target, headers).transpose());
        found.find_map(|key| key).transpose()
    }

    pub fn missing_key(&self) -> String {
        let places = Vec::from_iter(self.keys.iter().map(ToString::to_string));
        format!("the request has no key in {}", places.join(" or "))
    }

    pub async fn handle(self: Arc<Self>, request: Request<Incoming>, client: IpAddr) -> Response<Body> {
        let (began, version, is_grpc) = (Instant::now(), request.version(), headers::is_grpc(request.headers()));
        let metrics = &self.metrics;
        let mut response = self.route(request, client).await.unwrap_or_else(|failure| {
            let (counter, status, why) = match failure {
                Failure::Invalid(why) => (&metrics.invalid, StatusCode::BAD_REQUEST, why),
                Failure::Refused(why) => (&metrics.refused, StatusCode::SERVICE_UNAVAILABLE, why),
                Failure::Broken(why) => (&metrics.failed, StatusCode::BAD_GATEWAY, why),
                Failure::TimedOut => {
                    let why = "the service has not responded in time".to_owned();
                    (&metrics.failed, StatusCode::GATEWAY_TIMEOUT, why)
                }
                Failure::NotOwner => {
                    metrics.redirected.inc();
                    let mut response = reply::text(StatusCode::MISDIRECTED_REQUEST, "this peer does not serve the key");
                    headers::set(response.headers_mut(), headers::REFUSED, "not_owner");
                    return response;
                }
            };
            counter.inc();
            reply::error(status, &why, is_grpc)
        });
        metrics.duration.observe(began.elapsed().as_secs_f64());
        let keeps_http1 = version < Version::HTTP_2 && response.status() != StatusCode::SWITCHING_PROTOCOLS;
        if keeps_http1 && self.is_leaving.load(Ordering::Relaxed) {
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn route(&self, request: Request<Incoming>, client: IpAddr) -> Outcome {
        let is_forwarded = request.headers().contains_key(headers::HOP);
        let is_for = |name, own: &str| request.headers().get(name).is_none_or(|meant| meant == own);
        let is_for_this_peer = |local: &Arc<Local>| is_for(headers::PEER, local.member.id());
        if is_forwarded && !(is_for(headers::NAMESPACE, &self.namespace) && self.local.iter().any(is_for_this_peer)) {
            return Err(Failure::NotOwner);
        }
        let mut call = Call::of(request)?;
        if !is_forwarded {
            headers::add_client(&mut call.head.headers, client);
        }
        let key = self
            .key_of(&call.head.uri, &call.head.headers)
            .map_err(Failure::Invalid)?;
        if key.is_none() && !self.local.as_ref().is_some_and(|local| local.takes_keyless) {
            return Err(Failure::Invalid(self.missing_key()));
        }
        let (mut backoff, mut held) = (BACKOFF_MIN, None);
        loop {
            let (why, tried) = match self.attempt(&mut call, key.as_deref(), is_forwarded).await {
                (Err(Failure::Refused(_)), _) if is_forwarded => return Err(Failure::NotOwner),
                (Err(Failure::Refused(why)), tried) => (why, tried),
                (outcome, _) => return outcome,
            };
            let (deadline, _) = match &held {
                Some(held) => held,
                None => held.insert((Instant::now() + self.hold, self.count_held()?)),
            };
            if Instant::now() >= *deadline || call.upload.attempt().is_none() {
                return Err(Failure::Refused(why));
            }
            let changed = self
                .router
                .route_changed(key.as_deref().unwrap_or_default(), tried.as_ref());
            backoff = match timeout(backoff, changed).await {
                Ok(()) => BACKOFF_MIN,
                Err(_) => BACKOFF_MAX.min(2 * backoff),
            };
        }
    }

    fn count_held(&self) -> std::result::Result<HeldRequest<'_>, Failure> {
        let (others, held) = (self.metrics.waiting.inc(), HeldRequest(&self.metrics.waiting));
        if others >= HELD_MAX {
            return Err(Failure::Refused(format!(
                "{HELD_MAX} requests wait for an owner already"
            )));
        }
        self.metrics.held.inc();
        Ok(held)
    }

    /// Sends a request once. Also returns the route that was current before.
    async fn attempt(&self, call: &mut Call, key: Option<&[u8]>, is_forwarded: bool) -> (Outcome, Option<Route>) {
        let route = self.router.owner(key.unwrap_or_default());
        let (local, upload) = (self.local.as_ref(), call.upload.clone());
        let admitted = local.and_then(|local| local.admit(&self.namespace, key));
        let is_own = |route: &Route| local.is_some_and(|local| local.member.id() == route.peer());
        let (outcome, counter) = match (admitted, &route, key) {
            (Some(running), ..) => {
                let outcome = self.within_timeout(&upload, local::send(running, call)).await;
                (outcome, &self.metrics.local)
            }
            (None, Ok(route), Some(key)) if !is_forwarded && !is_own(route) => {
                // Boxed, so that a request that is served here needs less memory.
                let outcome = self
                    .within_timeout(&upload, Box::pin(self.forward(call, key, route)))
                    .await;
                (outcome, &self.metrics.forwarded)
            }
            (None, Err(error), Some(_)) => (Err(Failure::Refused(error.detail().to_owned())), &self.metrics.refused),
            (None, ..) => {
                let why = "this peer is starting or stopping the key's shard, has no lease, or is overloaded";
                (Err(Failure::Refused(why.to_owned())), &self.metrics.refused)
            }
        };
        counter.inc_by(u64::from(outcome.is_ok()));
        (outcome, route.ok())
    }

    /// Limits the wait for a response's start. An upload or a gRPC stream may go on for any time before it.
    async fn within_timeout(&self, upload: &Upload, outcome: impl Future<Output = Outcome>) -> Outcome {
        let mut outcome = std::pin::pin!(outcome);
        loop {
            match timeout(self.response_timeout, &mut outcome).await {
                Ok(outcome) => return outcome,
                Err(_) if upload.is_open() => {}
                Err(_) => return Err(Failure::TimedOut),
            }
        }
    }

    async fn forward(&self, call: &mut Call, key: &[u8], route: &Route) -> Outcome {
        let (mut head, body) = call.attempt()?;
        headers::set(&mut head.headers, headers::HOP, 1);
        headers::set(&mut head.headers, headers::NAMESPACE, &self.namespace);
        headers::set(&mut head.headers, headers::PEER, route.peer());
        let endpoint = route.endpoints().first().map_or("", String::as_str);
        // A frozen owner never responds. A live one has finished its requests before its shard moves.
        let abandoned = async {
            while !self.router.owner(key).is_ok_and(|now| now.peer() != route.peer()) {
                let current = self.router.owner(key).ok();
                self.router.route_changed(key, current.as_ref()).await;
            }
            sleep(self.drain).await;
        };
        let mut response = tokio::select! {
            biased;
            response = self.agents.send(endpoint, head, body) => response?,
            () = abandoned => return Err(Failure::Broken(format!("peer {} lost the key before it responded", route.peer()))),
        };
        if response.status() == StatusCode::MISDIRECTED_REQUEST && response.headers().contains_key(headers::REFUSED) {
            return Err(Failure::Refused(format!(
                "peer {} does not serve the key",
                route.peer()
            )));
        }
        if let Some(client) = call
            .upgrade
            .take_if(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS)
        {
            let (server, closing) = (hyper::upgrade::on(&mut response), self.closing.clone());
            tokio::spawn(websocket::tunnel(client, server, closing.cancelled_owned()));
        }
        Ok(reply::pass(response, None))
    }
}

impl Call {
    fn of(request: Request<Incoming>) -> std::result::Result<Self, Failure> {
        let (mut head, body) = request.into_parts();
        if head.method == Method::CONNECT {
            return Err(Failure::Invalid("the agent opens no tunnels".to_owned()));
        }
        if head.headers.contains_key(TRANSFER_ENCODING) && head.headers.contains_key(CONTENT_LENGTH) {
            return Err(Failure::Invalid("the request states its length in two ways".to_owned()));
        }
        headers::remove_hop_by_hop(&mut head.headers);
        headers::remove_own(&mut head.headers);
        headers::add_http1_headers(&mut head);
        let is_grpc = headers::is_grpc(&head.headers);
        head.version = if is_grpc { Version::HTTP_2 } else { Version::HTTP_11 };
        let upgrade = head.extensions.remove::<OnUpgrade>();
        head.extensions.clear();
        Ok(Self {
            upgrade: upgrade.filter(|_| headers::is_websocket(&head.headers)),
            upload: Upload::new(body, is_grpc),
            head,
            is_grpc,
        })
    }

    /// Returns the head and the body for one attempt.
    fn attempt(&self) -> std::result::Result<(Parts, Attempt), Failure> {
        let body = self.upload.attempt();
        let body = body.ok_or_else(|| Failure::Refused("the body is too large to be sent again".to_owned()))?;
        Ok((self.head.clone(), body))
    }
}
