//! The way of a request: to the local service if this agent owns its key, and otherwise to the owner's agent.
//!
//! A request is repeated only if it has provably not reached a service, or if it is a read that has failed on a reader.

mod call;
mod causes;
pub mod control;
pub(crate) mod exchange;
mod forward;
mod held;
mod hop;
mod journey;
mod load;
mod local;
mod lookup;
mod mint;
mod namespace;
mod proof;
mod routing_key;
mod rules;
pub(crate) mod running;
mod settings;

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api_client::{Result, Route, Router, peer::Member};
use http::{HeaderValue, Request, Response, StatusCode, Version, header::CONNECTION};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::{
    call::{Call, Failure, Outcome},
    rules::RequestRules,
};
use self::{
    hop::Peers,
    local::Processes,
    running::{Owner, Running},
};
pub use self::{
    lookup::readiness,
    namespace::{Followed, Namespace},
    rules::Role,
    settings::{NoKey, Preflight, REQUESTS_MAX, Settings},
};
use crate::{
    backend::Backends,
    custody::{Custody, Purpose},
    http::{
        ByteBody,
        client::Client,
        headers::{self, Origin},
        incoming::ClientBody,
        listener::{Listener, Server},
        replay::Upload,
        reply::Body,
        sockets::Socket,
    },
    report::Reporter,
};

/// The time for the close frames of forwarded WebSockets.
const CLOSE_PAUSE: Duration = Duration::from_millis(50);

/// The service that gets the requests whose key this peer serves.
pub(crate) trait Serve {
    /// Returns [`Failure::Refused`] only if the service has not seen the request.
    fn serve(&mut self, running: Running, call: &mut Call) -> impl Future<Output = Outcome> + Send;
}

/// Takes requests to the owners of their keys.
pub struct Relay {
    router: Router,
    settings: Settings,
    followed: Followed,
    /// `None` in a proxy.
    owner: Option<Arc<Owner>>,
    /// Present in an agent.
    backends: Option<Arc<dyn Backends>>,
    /// Present in an agent that runs a process for each key.
    control: Option<Arc<control::Controller>>,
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
    pub fn new(
        settings: Settings,
        namespace: &Namespace,
        followed: Followed,
        agents: Arc<Client>,
        reporter: Arc<Reporter>,
    ) -> Self {
        Self {
            router: namespace.router.clone(),
            settings,
            owner: None,
            backends: None,
            control: None,
            peers: Peers::new(agents, &namespace.name, Arc::clone(&followed.proofs)),
            followed,
            turns: Semaphore::new(held::TURNS),
            reporter,
            is_leaving: AtomicBool::new(false),
            closing: CancellationToken::new(),
            tunnels: TaskTracker::new(),
        }
    }

    /// Makes it the relay of a peer, which others reach at `endpoint`.
    pub fn with_peer(self, member: Member, endpoint: String, custody: Arc<Custody>) -> Self {
        custody.serving.set(member.serving()).ok();
        self.router.follow_with(&member);
        let owner = Owner::new(member, endpoint, custody, self.settings.requests_max);
        Self {
            owner: Some(Arc::new(owner)),
            ..self
        }
    }

    /// Gives the requests that this peer serves to an agent's processes.
    pub fn with_backends(self, backends: Arc<dyn Backends>) -> Self {
        let backends = Some(backends);
        Self { backends, ..self }
    }

    /// Takes the requests of a listener.
    pub fn serve(self: &Arc<Self>, listener: Listener) -> Server {
        tracing::info!(address = %listener.address, "accepting requests");
        let relay = Arc::clone(self);
        listener.serve(Socket::incoming, move |request, client| {
            let relay = Arc::clone(&relay);
            async move { relay.handle(ClientBody::wrap(request), client, &mut Processes).await }
        })
    }

    /// Returns this peer, if it has that id.
    fn owner_named(&self, id: &str) -> Option<&Arc<Owner>> {
        self.owner.as_ref().filter(|own| own.member.id() == id)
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

    /// Ends the service's streams that belong to no shard, and so have outlasted the hand-over. It never returns.
    pub async fn end_streams_without_key(&self) {
        let custody = self.owner.as_ref().map(|owner| &owner.custody);
        let custody = custody.filter(|custody| custody.is_handing_over());
        let gate = custody.map(|custody| custody.add_gate(None..=None, Purpose::Stop));
        if let Some(gate) = &gate {
            gate.drained().await;
        }
        pending().await
    }

    pub(crate) fn rules(&self) -> Arc<RequestRules> {
        self.followed.rules.get()
    }

    /// Returns the reason why the shard map no longer follows the mesh.
    fn stuck_map(&self) -> Option<String> {
        self.router.stuck()
    }

    /// Returns the peer to which a gateway should send a request: the key's owner, or for a read also a reader.
    fn owner_or_reader(&self, key: &[u8], is_read: bool) -> Result<Route> {
        if is_read {
            self.router.reader(key)
        } else {
            self.router.owner(key)
        }
    }

    pub(crate) async fn handle(
        &self,
        request: Request<impl ByteBody>,
        origin: Option<Origin>,
        local: &mut impl Serve,
    ) -> Response<Body> {
        let (version, is_grpc) = (request.version(), headers::is_grpc(request.headers()));
        let (mut head, body) = request.into_parts();
        let upload = Upload::new(body, is_grpc, version < Version::HTTP_2);
        let control = control::ControlRequest::of(&head);
        let rules = self.rules();
        let secrecy = rules.secrecy(self.settings.no_key);
        let mut open = self.reporter.begin(&mut head, &upload, origin.as_ref(), secrecy);
        let mut outcome = self
            .route(&rules, head, upload.clone(), origin, &mut open.record, local)
            .await;
        if matches!(outcome, Err(Failure::Broken(_))) && upload.has_failed() {
            outcome = Err(Failure::Invalid(
                "the request's body is malformed, or broke off".to_owned(),
            ));
        }
        if matches!(outcome, Err(Failure::Probe)) {
            open.discard();
            return match control {
                Some(request) => Box::pin(self.obey(*request)).await,
                None => hop::refusal(None),
            };
        }
        if version < Version::HTTP_2 && matches!(outcome, Err(Failure::NotOwner(_))) {
            // With an unread body, each attempt of the sender would need a new connection.
            Box::pin(timeout(self.settings.hold, upload.read_ahead())).await.ok();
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
}
