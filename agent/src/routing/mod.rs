//! The way of a request: to the local service if this agent owns its key, and otherwise to the owner's agent.
//!
//! A request is repeated only if it has provably not reached a service, or if it is a read that has failed on a reader.

mod call;
pub(crate) mod exchange;
mod forward;
mod held;
mod local;
pub(crate) mod running;

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api_client::{Error, Result, Route, Router, peer::Member};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header::CONNECTION};
use proto::v1::{GetNamespaceRequest, namespace::Ownership};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::call::{Call, Failure, Outcome};
use self::{
    held::HeldRequest,
    running::{Access, Owner, Running},
};
use crate::{
    custody::{Custody, Refusal, SLOW},
    http::{
        ByteBody,
        client::Client,
        headers,
        replay::Upload,
        reply::{self, Body},
    },
    metrics::Metrics,
    options::Rules,
};

/// The time for the close frames of forwarded WebSockets.
const CLOSE_PAUSE: Duration = Duration::from_millis(50);

/// The service that gets the requests whose key this peer serves.
pub(crate) trait Serve {
    /// Returns [`Failure::Refused`] only if the service has not seen the request.
    fn serve(&mut self, running: Running, call: &mut Call) -> impl Future<Output = Outcome> + Send;
}

/// A namespace and its shard map.
#[derive(Clone)]
pub(crate) struct Namespace {
    pub name: String,
    pub router: Router,
    pub is_exclusive: bool,
    pub is_elastic: bool,
}

impl Namespace {
    /// Waits for the mesh. Fails if the namespace belongs to another service than the given one.
    pub async fn connect(client: &api_client::Client, service: &str, name: &str) -> Result<Self> {
        let router = Router::connect(name).client(client.clone()).await?;
        let request = GetNamespaceRequest { id: name.into() };
        let found = client.get_namespace(request).await?.message;
        if !found.service.is_empty() && found.service != service {
            let detail = format!("cannot serve {name}: it belongs to the service {}", found.service);
            return Err(Error::invalid(detail, "correct the service's or the namespace's name"));
        }
        Ok(Self {
            name: name.to_owned(),
            router,
            is_exclusive: found.ownership() != Ownership::Affinity,
            is_elastic: found.elastic.is_some(),
        })
    }
}

pub(crate) struct Relay {
    router: Router,
    namespace: String,
    rules: Rules,
    /// `None` in a proxy.
    owner: Option<Arc<Owner>>,
    agents: Client,
    turns: Semaphore,
    metrics: Arc<Metrics>,
    /// True once clients should move to another connection.
    is_leaving: AtomicBool,
    /// Ends the streams that are forwarded.
    closing: CancellationToken,
    tunnels: TaskTracker,
}

impl Relay {
    /// Returns the relay of a proxy, which forwards every request.
    pub fn new(rules: Rules, router: Router, namespace: &str, agents: Client, metrics: Arc<Metrics>) -> Self {
        Self {
            router,
            namespace: namespace.to_owned(),
            rules,
            owner: None,
            agents,
            turns: Semaphore::new(held::TURNS),
            metrics,
            is_leaving: AtomicBool::new(false),
            closing: CancellationToken::new(),
            tunnels: TaskTracker::new(),
        }
    }

    /// Returns the relay of a peer.
    pub fn of_peer(
        rules: Rules,
        namespace: Namespace,
        member: Member,
        custody: Arc<Custody>,
        agents: Client,
        metrics: Arc<Metrics>,
    ) -> Self {
        custody.serving.set(member.serving()).ok();
        let owner = Owner {
            member,
            custody,
            token_texts: Default::default(),
        };
        Self {
            owner: Some(Arc::new(owner)),
            ..Self::new(rules, namespace.router, &namespace.name, agents, metrics)
        }
    }

    /// Makes each further HTTP/1.1 response close its connection, so that no client sends into a closing one later.
    pub fn begin_leaving(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Ends the forwarded streams, so that their clients reconnect elsewhere.
    pub async fn close_streams(&self) {
        self.closing.cancel();
        self.tunnels.close();
        self.tunnels.wait().await;
        sleep(CLOSE_PAUSE).await;
    }

    pub fn key_of(&self, target: &Uri, headers: &HeaderMap) -> std::result::Result<Option<Vec<u8>>, String> {
        let mut found = self
            .rules
            .keys
            .iter()
            .map(|source| source.find(target, headers).transpose());
        found.find_map(|key| key).transpose()
    }

    /// Returns the peer to which a gateway should send a request: the key's owner, or for a read also a reader.
    pub fn locate(&self, key: &[u8], method: Option<&Method>, path: &str, headers: &HeaderMap) -> Result<Route> {
        let is_read = |method| {
            self.rules
                .reads
                .iter()
                .any(|rule| rule.names_read(method, path, headers))
        };
        match method.is_some_and(is_read) {
            true => self.router.reader(key),
            false => self.router.owner(key),
        }
    }

    pub fn missing_key(&self) -> String {
        let places = Vec::from_iter(self.rules.keys.iter().map(ToString::to_string));
        format!("the request has no key in {}", places.join(" or "))
    }

    pub async fn handle(
        &self,
        request: Request<impl ByteBody>,
        client: Option<HeaderValue>,
        local: &mut impl Serve,
    ) -> Response<Body> {
        let (began, version, is_grpc) = (Instant::now(), request.version(), headers::is_grpc(request.headers()));
        let metrics = &self.metrics;
        let request = request.map(|body| Upload::new(body, is_grpc));
        let upload = request.body().clone();
        let outcome = self.route(request, client, local).await;
        if version < Version::HTTP_2 && matches!(outcome, Err(Failure::NotOwner)) {
            // An unread body would reset the connection, and the sender could not know that it may try again.
            timeout(self.rules.hold, Box::pin(upload.discard())).await.ok();
        }
        let mut response = outcome.unwrap_or_else(|failure| {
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
        // hyper closes a connection with an unread body. Its client must not send the next request into it.
        if keeps_http1 && (upload.is_open() || self.is_leaving.load(Ordering::Relaxed)) {
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn route(&self, request: Request<Upload>, client: Option<HeaderValue>, local: &mut impl Serve) -> Outcome {
        let is_forwarded = request.headers().contains_key(headers::HOP);
        if is_forwarded && !self.is_receiver(request.headers()) {
            return Err(Failure::NotOwner);
        }
        let mut call = Call::of(request, &self.rules)?;
        if let Some(client) = client.filter(|_| !is_forwarded) {
            headers::add_client(&mut call.head.headers, client);
        }
        let key = self
            .key_of(&call.head.uri, &call.head.headers)
            .map_err(Failure::Invalid)?;
        if key.is_none() && !self.rules.takes_keyless {
            return Err(Failure::Invalid(self.missing_key()));
        }
        let key = key.as_deref();
        // The choice ignores whether this peer could serve the read, so that reads spread from a single entry point too.
        if let Some(key) = key.filter(|_| call.is_read && !is_forwarded)
            && let Some(reader) = self.router.reader(key).ok().filter(Route::is_reader)
            && let Some(outcome) = Box::pin(self.attempt_reader(&mut call, key, &reader, local)).await
        {
            return outcome;
        }
        let access = match (call.is_read, is_forwarded) {
            (false, _) => Access::Write,
            (true, false) => Access::ReadOnOwner,
            (true, true) => Access::Read,
        };
        let (mut held, mut turn, arrived) = (None, None, Instant::now());
        loop {
            let retried = held.is_some().then(Instant::now);
            call.is_backlog |= retried > Some(arrived + SLOW);
            let running = match self
                .owner
                .as_ref()
                .map(|owner| owner.admit(key, access, call.is_nested))
            {
                Some(Ok(running)) => Some(running),
                Some(Err(Refusal::NotOwner)) | None => None,
                Some(Err(Refusal::Wait(pause))) => {
                    drop(turn);
                    let why = || {
                        Failure::Refused("the key's process is still starting, or finishing its requests".to_owned())
                    };
                    turn = Some(
                        HeldRequest::ensure(&mut held, self)?
                            .turn_after(pause)
                            .await
                            .ok_or_else(why)?,
                    );
                    continue;
                }
            };
            let attempt = self.attempt(&mut call, key, running, is_forwarded, local);
            let (why, tried) = match held::in_turn(turn.take(), pin!(attempt)).await {
                (Err(Failure::Refused(_)), _) if is_forwarded => return Err(Failure::NotOwner),
                (Err(Failure::NotOwner), tried) => {
                    // A late refusal comes from an owner that has held the request until its shard left.
                    if let Some(held) = held.as_mut().filter(|_| retried.is_some_and(|at| at.elapsed() > SLOW)) {
                        held.restart_hold();
                    }
                    let peer = tried.as_ref().map_or("", Route::peer);
                    (format!("peer {peer} does not serve the key"), tried)
                }
                (Err(Failure::Refused(why)), tried) => (why, tried),
                (outcome, _) => return outcome,
            };
            if call.upload.attempt().is_some() {
                turn = HeldRequest::ensure(&mut held, self)?
                    .next_turn(key, tried.as_ref())
                    .await;
            }
            if turn.is_none() {
                return Err(Failure::Refused(why));
            }
        }
    }

    /// Returns true if a forwarded request is meant for this peer.
    fn is_receiver(&self, headers: &HeaderMap) -> bool {
        let is_for = |name, own: &str| headers.get(name).is_none_or(|meant| meant == own);
        let is_for_this_peer = |owner: &Arc<Owner>| is_for(headers::PEER, owner.member.id());
        is_for(headers::NAMESPACE, &self.namespace) && self.owner.iter().any(is_for_this_peer)
    }

    /// Sends a request once. If it is refused, also returns the route that did not help.
    async fn attempt(
        &self,
        call: &mut Call,
        key: Option<&[u8]>,
        running: Option<Running>,
        is_forwarded: bool,
        local: &mut impl Serve,
    ) -> (Outcome, Option<Route>) {
        let (owner, key) = (self.owner.as_ref(), key.unwrap_or_default());
        if let Some(running) = running {
            let outcome = self.serve_here(running, call, local).await;
            let route = outcome.is_err().then(|| self.router.owner(key));
            return (outcome, route.and_then(Result::ok));
        }
        let route = self.router.owner(key);
        let is_own = |route: &Route| owner.is_some_and(|owner| owner.member.id() == route.peer());
        let why = match &route {
            Ok(to) if !is_forwarded && !is_own(to) => {
                return (self.serve_at(call, key, to).await, route.ok());
            }
            Err(error) => error.detail(),
            Ok(_) => "this peer is starting or stopping the key's shard, or has no lease",
        };
        (Err(Failure::Refused(why.to_owned())), route.ok())
    }

    /// Sends a read to a reader. Returns `None` if the owner must serve it instead.
    async fn attempt_reader(&self, call: &mut Call, key: &[u8], to: &Route, local: &mut impl Serve) -> Option<Outcome> {
        let outcome = match self.owner.as_ref().filter(|own| own.member.id() == to.peer()) {
            Some(own) => {
                let running = own.admit(Some(key), Access::Read, call.is_nested).ok()?;
                self.serve_here(running, call, local).await
            }
            None => self.serve_at(call, key, to).await,
        };
        (!matches!(
            outcome,
            Err(Failure::NotOwner | Failure::Refused(_) | Failure::Broken(_))
        ))
        .then_some(outcome)
    }

    async fn serve_here(&self, running: Running, call: &mut Call, local: &mut impl Serve) -> Outcome {
        let (upload, is_reader) = (call.upload.clone(), running.is_reader());
        let outcome = self.within_timeout(&upload, pin!(local.serve(running, call))).await;
        self.metrics.local.inc_by(u64::from(outcome.is_ok()));
        match outcome {
            Err(Failure::Broken(why)) if is_reader => Err(Failure::Refused(why)),
            outcome => outcome,
        }
    }

    async fn serve_at(&self, call: &mut Call, key: &[u8], to: &Route) -> Outcome {
        let upload = call.upload.clone();
        // Boxed, so that a request that is served here needs less memory.
        let forwarded = Box::pin(self.forward(call, key, to));
        let outcome = self.within_timeout(&upload, forwarded).await;
        self.metrics.forwarded.inc_by(u64::from(outcome.is_ok()));
        outcome
    }

    /// Limits the wait for a response's start. An upload or a gRPC stream may go on for any time before it.
    async fn within_timeout(&self, upload: &Upload, mut outcome: impl Future<Output = Outcome> + Unpin) -> Outcome {
        loop {
            match timeout(self.rules.response_timeout, &mut outcome).await {
                Ok(outcome) => return outcome,
                Err(_) if upload.is_open() => {}
                Err(_) => return Err(Failure::TimedOut),
            }
        }
    }
}
