//! The way of a request: to the local service if this agent owns its key, and otherwise to the owner's agent.
//!
//! A request is repeated only if it has provably not reached a service, or if it is a read that has failed on a reader.

mod call;
pub(crate) mod exchange;
mod forward;
mod held;
mod hop;
mod load;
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
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header::CONNECTION, request::Parts,
};
use proto::v1::{GetNamespaceRequest, namespace::Ownership};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::call::{Call, Failure, Outcome};
use self::{
    call::Shape,
    held::HeldRequest,
    hop::Peers,
    running::{Access, Owner, Running},
};
use crate::{
    custody::{Custody, Refusal, SLOW},
    http::{
        ByteBody,
        client::Client,
        headers::{self, Origin},
        replay::Upload,
        reply::{self, Body},
    },
    metrics::Metrics,
    options::Rules,
};

/// The time for the close frames of forwarded WebSockets.
const CLOSE_PAUSE: Duration = Duration::from_millis(50);
const OVERLOADED: &str = "the service has too many requests at once: add instances, or raise --max-requests";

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
    rules: Rules,
    /// `None` in a proxy.
    owner: Option<Arc<Owner>>,
    peers: Arc<Peers>,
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
    pub fn new(rules: Rules, router: Router, namespace: &str, agents: Arc<Client>, metrics: Arc<Metrics>) -> Self {
        Self {
            router,
            rules,
            owner: None,
            peers: Peers::new(agents, namespace),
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
        agents: Arc<Client>,
        metrics: Arc<Metrics>,
    ) -> Self {
        custody.serving.set(member.serving()).ok();
        let owner = Owner::new(member, custody, rules.requests_max);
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
        origin: Option<Origin>,
        local: &mut impl Serve,
    ) -> Response<Body> {
        let (began, version, is_grpc) = (Instant::now(), request.version(), headers::is_grpc(request.headers()));
        let (head, body) = request.into_parts();
        let upload = Upload::new(body, is_grpc, version < Version::HTTP_2);
        let mut response = match self.route(head, upload.clone(), origin, local).await {
            Ok(response) => response,
            Err(Failure::Probe) => return hop::refusal(),
            Err(failure) => {
                if version < Version::HTTP_2 && matches!(failure, Failure::NotOwner) {
                    // With an unread body, each attempt of the sender would need a new connection.
                    Box::pin(timeout(self.rules.hold, upload.read_ahead())).await.ok();
                }
                self.report(failure, is_grpc)
            }
        };
        upload.forget();
        self.metrics.duration.observe(began.elapsed().as_secs_f64());
        let keeps_http1 = version < Version::HTTP_2 && response.status() != StatusCode::SWITCHING_PROTOCOLS;
        // hyper closes a connection with an unread body. Its client must not send the next request into it.
        if keeps_http1 && (upload.is_open() || self.is_leaving.load(Ordering::Relaxed)) {
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// Counts a failure, and returns its response.
    fn report(&self, failure: Failure, is_grpc: bool) -> Response<Body> {
        let (metrics, error) = (&self.metrics, |status, why: &str| reply::error(status, why, is_grpc));
        let (counter, response) = match failure {
            Failure::Invalid(why) => (&metrics.invalid, error(StatusCode::BAD_REQUEST, &why)),
            Failure::NotOwner | Failure::Probe => (&metrics.redirected, hop::refusal()),
            Failure::Refused(why) => (&metrics.refused, error(StatusCode::SERVICE_UNAVAILABLE, &why)),
            Failure::Overloaded => {
                let mut response = error(StatusCode::SERVICE_UNAVAILABLE, OVERLOADED);
                headers::set(response.headers_mut(), headers::REFUSED, "overloaded");
                (&metrics.refused, response)
            }
            Failure::Broken(why) => (&metrics.failed, error(StatusCode::BAD_GATEWAY, &why)),
            Failure::Reset(reason) => (&metrics.failed, reply::reset(reason)),
            Failure::TimedOut => (
                &metrics.failed,
                error(StatusCode::GATEWAY_TIMEOUT, "the service has not responded in time"),
            ),
        };
        counter.inc();
        response
    }

    /// Returns the key that a request is routed by; `None` if any peer's service takes it.
    fn routing_key(&self, head: &Parts) -> std::result::Result<Option<Vec<u8>>, String> {
        match self.key_of(&head.uri, &head.headers)? {
            None if self.rules.takes_keyless => Ok(None),
            // Any process can answer it. If only keys have processes, its path chooses one.
            None if headers::is_preflight(head) => Ok((!self.rules.has_one_service).then(|| head.uri.path().into())),
            None => Err(self.missing_key()),
            key => Ok(key),
        }
    }

    async fn route(&self, mut head: Parts, upload: Upload, origin: Option<Origin>, local: &mut impl Serve) -> Outcome {
        let hop = self
            .peers
            .receive(&mut head, self.owner.as_ref().map(|owner| owner.member.id()))?;
        let (mut call, is_forwarded) = (Call::of(head, upload, &self.rules)?, hop.is_some());
        if let Some(origin) = origin.filter(|_| !is_forwarded) {
            headers::add_origin(&mut call.head.headers, origin);
        }
        let key = self.routing_key(&call.head).map_err(Failure::Invalid)?;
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
        // Another peer's request goes no further, unless this peer has adopted it.
        let mut is_adopted = false;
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
            let may_take = |route: &Route| hop.as_ref().is_none_or(|hop| is_adopted && hop.may_take(route));
            let attempt = self.attempt(&mut call, key, running, may_take, local);
            let (why, tried) = match held::in_turn(turn.take(), pin!(attempt)).await {
                // The requests that a move has held arrive together.
                (Err(Failure::Overloaded), tried) if held.is_some() => (OVERLOADED.to_owned(), tried),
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
            if let Some(hop) = hop.as_ref().filter(|_| !is_adopted) {
                if Box::pin(hop.may_return(&call.upload)).await {
                    return Err(Failure::NotOwner);
                }
                is_adopted = true;
            }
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

    /// Sends a request once. If it is refused, also returns the route that did not help.
    async fn attempt(
        &self,
        call: &mut Call,
        key: Option<&[u8]>,
        running: Option<Running>,
        may_take: impl Fn(&Route) -> bool,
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
            Ok(to) if may_take(to) && !is_own(to) => {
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
            Err(Failure::NotOwner | Failure::Overloaded | Failure::Refused(_) | Failure::Broken(_) | Failure::Reset(_))
        ))
        .then_some(outcome)
    }

    async fn serve_here(&self, mut running: Running, call: &mut Call, local: &mut impl Serve) -> Outcome {
        if !running.take_place(call.shape.is_stream) {
            return Err(Failure::Overloaded);
        }
        let (upload, is_reader) = (call.upload.clone(), running.is_reader());
        let outcome = within_timeout(call.shape, &upload, pin!(local.serve(running, call))).await;
        self.metrics.local.inc_by(u64::from(outcome.is_ok()));
        match outcome {
            Err(Failure::Broken(why)) if is_reader => Err(Failure::Refused(why)),
            Err(Failure::Reset(reason)) if is_reader => Err(Failure::Refused(reason.to_string())),
            outcome => outcome,
        }
    }

    async fn serve_at(&self, call: &mut Call, key: &[u8], to: &Route) -> Outcome {
        let (shape, upload) = (call.shape, call.upload.clone());
        // Boxed, so that a request that is served here needs less memory.
        let forwarded = Box::pin(self.forward(call, key, to));
        let outcome = within_timeout(shape, &upload, forwarded).await;
        self.metrics.forwarded.inc_by(u64::from(outcome.is_ok()));
        outcome
    }
}

/// Limits the time from a request's last data to the start of its response. A gRPC call has its own deadline, or is a watch.
async fn within_timeout(shape: Shape, upload: &Upload, mut outcome: impl Future<Output = Outcome> + Unpin) -> Outcome {
    if shape.is_grpc {
        return outcome.await;
    }
    let mut since = Instant::now();
    loop {
        if let Ok(outcome) = timeout_at(since + shape.response_timeout, &mut outcome).await {
            return outcome;
        }
        since = upload.sent_at().filter(|sent| *sent > since).ok_or(Failure::TimedOut)?;
    }
}
