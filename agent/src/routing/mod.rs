//! The way of a request: to the local service if this agent owns its key, and otherwise to the owner's agent.
//!
//! A request is repeated only if it has provably not reached a service, or if it is a read that has failed on a reader.

mod call;
mod causes;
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

use api_client::{Error, Result, Route, Router, peer::Member, shards::key_hash};
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header::CONNECTION, request::Parts,
};
use proto::v1::{GetNamespaceRequest, namespace::Ownership};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::call::{Call, Failure, Outcome};
use self::{
    causes::OVERLOADED,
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
        reply::Body,
    },
    options::Rules,
    report::{Cause, Record, Reporter, Stage},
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
    rules: Rules,
    /// `None` in a proxy.
    owner: Option<Arc<Owner>>,
    peers: Arc<Peers>,
    turns: Semaphore,
    reporter: Arc<Reporter>,
    /// True once clients should move to another connection.
    is_leaving: AtomicBool,
    /// Ends the streams that are forwarded.
    closing: CancellationToken,
    tunnels: TaskTracker,
}

impl Relay {
    /// Returns the relay of a proxy, which forwards every request.
    pub fn new(rules: Rules, router: Router, namespace: &str, agents: Arc<Client>, reporter: Arc<Reporter>) -> Self {
        Self {
            router,
            rules,
            owner: None,
            peers: Peers::new(agents, namespace),
            turns: Semaphore::new(held::TURNS),
            reporter,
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
        reporter: Arc<Reporter>,
    ) -> Self {
        custody.serving.set(member.serving()).ok();
        let owner = Owner::new(member, custody, rules.requests_max);
        Self {
            owner: Some(Arc::new(owner)),
            ..Self::new(rules, namespace.router, &namespace.name, agents, reporter)
        }
    }

    /// Makes further errors name the failure of the service.
    pub fn note_ending(&self, fate: String) {
        if let Some(owner) = &self.owner {
            owner.ending.set(fate).ok();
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
        let (version, is_grpc) = (request.version(), headers::is_grpc(request.headers()));
        let (mut head, body) = request.into_parts();
        let upload = Upload::new(body, is_grpc, version < Version::HTTP_2);
        let mut open = self
            .reporter
            .begin(&mut head, &upload, origin.as_ref(), &self.rules.keys);
        let outcome = self.route(head, upload.clone(), origin, &mut open.record, local).await;
        if matches!(outcome, Err(Failure::Probe)) {
            open.discard();
            return hop::refusal(None);
        }
        if version < Version::HTTP_2 && matches!(outcome, Err(Failure::NotOwner(_))) {
            // With an unread body, each attempt of the sender would need a new connection.
            Box::pin(timeout(self.rules.hold, upload.read_ahead())).await.ok();
        }
        let mut response = self.respond(outcome, &mut open.record, is_grpc);
        open.close(&mut response);
        upload.forget();
        let keeps_http1 = version < Version::HTTP_2 && response.status() != StatusCode::SWITCHING_PROTOCOLS;
        // hyper closes a connection with an unread body. Its client must not send the next request into it.
        if keeps_http1 && (upload.is_open() || self.is_leaving.load(Ordering::Relaxed)) {
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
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

    async fn route(
        &self,
        mut head: Parts,
        upload: Upload,
        origin: Option<Origin>,
        record: &mut Record,
        local: &mut impl Serve,
    ) -> Outcome {
        let hop = self
            .peers
            .receive(&mut head, self.owner.as_ref().map(|owner| owner.member.id()))?;
        let (mut call, is_forwarded) = (Call::of(head, upload, &self.rules)?, hop.is_some());
        if let Some(origin) = origin.filter(|_| !is_forwarded) {
            headers::add_origin(&mut call.head.headers, origin);
        }
        let key = self.routing_key(&call.head).map_err(Failure::Invalid)?;
        let key = key.as_deref();
        record.hash = key.map(key_hash);
        if let Some((texts, key)) = record.texts.as_mut().zip(key) {
            texts.key = key.to_vec();
        }
        // The choice ignores whether this peer could serve the read, so that reads spread from a single entry point too.
        if let Some(key) = key.filter(|_| call.is_read && !is_forwarded)
            && let Some(reader) = self.router.reader(key).ok().filter(Route::is_reader)
            && let Some(outcome) = Box::pin(self.attempt_reader(&mut call, record, key, &reader, local)).await
        {
            return outcome;
        }
        let access = match (call.is_read, is_forwarded) {
            (false, _) => Access::Write,
            (true, false) => Access::ReadOnOwner,
            (true, true) => Access::Read,
        };
        let (mut held, mut turn) = (None, None);
        // Another peer's request goes no further, unless this peer has adopted it.
        let mut is_adopted = false;
        loop {
            let retried = held.is_some().then(Instant::now);
            record.held = retried.map_or(Duration::ZERO, |now| now - record.began);
            call.is_backlog |= record.held > SLOW;
            let running = match self.owner.as_ref().map(|owner| owner.admit(key, access, &call)) {
                Some(Ok(running)) => Some(running),
                Some(Err(Refusal::NotOwner)) | None => None,
                Some(Err(Refusal::Wait(pause))) => {
                    drop(turn);
                    let why = self.note_pause(record, key);
                    let next = HeldRequest::ensure(&mut held, self, &why)?.turn_after(pause);
                    turn = Some(next.await.ok_or(Failure::Refused(why))?);
                    continue;
                }
            };
            let may_take = |route: &Route| hop.as_ref().is_none_or(|hop| is_adopted && hop.may_take(route));
            let attempt = self.attempt(&mut call, record, key, running, may_take, local);
            let (why, tried) = match held::in_turn(turn.take(), pin!(attempt)).await {
                // The requests that a move has held arrive together.
                (Err(Failure::Overloaded), tried) if held.is_some() => (Cause::Overloaded.with(OVERLOADED), tried),
                (Err(Failure::NotOwner(why)), tried) => {
                    // A late refusal comes from an owner that has held the request until its shard left.
                    if let Some(held) = held.as_mut().filter(|_| retried.is_some_and(|at| at.elapsed() > SLOW)) {
                        held.restart_hold();
                    }
                    (why, tried)
                }
                (Err(Failure::Refused(why)), tried) => (why, tried),
                (outcome, _) => return outcome,
            };
            (record.stage, record.fault) = (Stage::Hold, Some(why.clone()));
            if let Some(hop) = hop.as_ref().filter(|_| !is_adopted) {
                if Box::pin(hop.may_return(&call.upload)).await {
                    return Err(Failure::NotOwner(why));
                }
                is_adopted = true;
            }
            if call.upload.attempt().is_some() {
                turn = HeldRequest::ensure(&mut held, self, &why)?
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
        record: &mut Record,
        key: Option<&[u8]>,
        running: Option<Running>,
        may_take: impl Fn(&Route) -> bool,
        local: &mut impl Serve,
    ) -> (Outcome, Option<Route>) {
        let (owner, key) = (self.owner.as_ref(), key.unwrap_or_default());
        if let Some(running) = running {
            let outcome = self.serve_here(running, call, record, local).await;
            let route = outcome.is_err().then(|| self.router.owner(key));
            return (outcome, route.and_then(Result::ok));
        }
        let route = self.router.owner(key);
        let is_own = |route: &Route| owner.is_some_and(|owner| owner.member.id() == route.peer());
        let why = match &route {
            Ok(to) if may_take(to) && !is_own(to) => {
                return (self.serve_at(call, record, key, to).await, route.ok());
            }
            Err(error) => Cause::NoOwner.with(error.detail().to_owned()),
            Ok(to) => self.explain_refusal(key, to),
        };
        (record.shard, record.route) = (route.as_ref().ok().map(Route::shard), None);
        (Err(Failure::Refused(why)), route.ok())
    }

    /// Sends a read to a reader. Returns `None` if the owner must serve it instead.
    async fn attempt_reader(
        &self,
        call: &mut Call,
        record: &mut Record,
        key: &[u8],
        to: &Route,
        local: &mut impl Serve,
    ) -> Option<Outcome> {
        let outcome = match self.owner.as_ref().filter(|own| own.member.id() == to.peer()) {
            Some(own) => {
                let running = own.admit(Some(key), Access::Read, call).ok()?;
                self.serve_here(running, call, record, local).await
            }
            None => self.serve_at(call, record, key, to).await,
        };
        (!matches!(
            outcome,
            Err(Failure::NotOwner(_)
                | Failure::Overloaded
                | Failure::Refused(_)
                | Failure::Broken(_)
                | Failure::Reset(_))
        ))
        .then_some(outcome)
    }

    async fn serve_here(
        &self,
        mut running: Running,
        call: &mut Call,
        record: &mut Record,
        local: &mut impl Serve,
    ) -> Outcome {
        (record.stage, record.shard, record.route) = (call.shape.stage_at(Stage::Service), running.shard(), None);
        if !running.take_place(call.shape.is_stream) {
            return Err(Failure::Overloaded);
        }
        let is_reader = running.is_reader();
        match local.serve(running, call).await {
            Err(Failure::Broken(why)) if is_reader => Err(Failure::Refused(why)),
            Err(Failure::Reset(reason)) if is_reader => Err(Failure::Refused(Cause::Broken.with(reason.to_string()))),
            outcome => outcome,
        }
    }

    async fn serve_at(&self, call: &mut Call, record: &mut Record, key: &[u8], to: &Route) -> Outcome {
        let (shape, upload) = (call.shape, call.upload.clone());
        // Boxed, so that a request that is served here needs less memory.
        let forwarded = Box::pin(self.forward(call, record, key, to));
        shape.within_timeout(&upload, forwarded).await
    }
}
