//! A tower layer that serves each request at its key's owner, for axum, tonic and hyper.
//!
//! A request whose key this peer owns goes to your service, under a claim that a hand-over waits for. Any other is
//! forwarded to its owner, and held while its shard moves. Keys, headers and errors are those of `mesh agent`.
//!
//! A shard can leave and return, so [`Options::cache`] must say how your service forgets its keys. [`KeyCache`] keeps
//! values in memory safely. Send the claim's token with every write, because only your store can refuse a late one.

mod key_cache;

use std::{
    future::poll_fn,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use api_client::{
    Error, Result,
    peer::{Blocker, Drain, DrainGuard, Join, Member, Shard, StopReason},
};
use futures::future::BoxFuture;
use http::{Request, Response};
use statemachine_rules::requests::Rules;
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep},
};
use tower::{Layer, Service};

pub use self::key_cache::{KeyCache, Store};
pub use crate::http::{ByteBody, replay::Attempt as RequestBody, reply::Body as ResponseBody};
use crate::{
    custody::{Custody, KEYS, Limits, Purpose},
    http::tls::TlsOptions,
    report::{Cause, Reporter},
    routing::{
        Call, Failure, Namespace, NoKey, Outcome, Preflight, REQUESTS_MAX, Relay, Role, Serve, Settings,
        exchange::{Detachable, Exchange},
        readiness,
        running::Running,
    },
    signals::Signals,
};

/// Longer time limits count as this one, so that no sum of times overflows.
const LIMIT_MAX: Duration = Duration::from_secs(365 * 86_400);

/// The way in which a service forgets a key that has left it, as in `mesh agent --cache`.
///
/// A process that remembered the key would use its old value when the key returns, and so undo another owner's changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cache {
    /// It keeps nothing between requests.
    None,
    /// It saves before it responds, and drops a cached value if the claim's token has changed. [`KeyCache`] does both.
    Token,
    /// It saves and drops a shard's keys in the `stop` of its [`Listener`](api_client::peer::Listener) or
    /// [`Duty`](api_client::peer::Duty).
    Listener,
}

/// The settings of a [`ShardLayer`].
///
/// If the namespace declares keys, reads or streams, that list applies, and the one here must be empty or agree with it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// The places of a request's key, as in `mesh agent --key`, such as `path:2`. The first match wins.
    pub keys: Vec<String>,
    /// The way in which the service forgets a key that has left. It is required unless the namespace's ownership is `affinity`.
    pub cache: Option<Cache>,
    /// The requests that a hot key's readers may serve: `METHOD` or `METHOD:/PATH`. By default, there are none.
    pub reads: Vec<String>,
    /// The requests that a move may cut, such as long polls, in the form of `reads`. Event streams need no rule.
    pub streams: Vec<String>,
    /// The namespace of the keys. By default, it has the service's name.
    pub namespace: Option<String>,
    /// True if a request without a key is served here. By default, it gets 400.
    pub serves_keyless: bool,
    /// The path that returns 200 once the peer can get shards, and 503 once it leaves. The default is `/readyz`.
    pub ready_path: Option<String>,
    /// The longest wait for a key's owner: 10 s.
    pub hold: Duration,
    /// The time for which a move waits for a request: 10 s. The move is then cancelled.
    /// A peer that leaves waits for [`Join::stop_within`] instead, and then drops the handler.
    pub drain: Duration,
    /// The time from a shard's last request to its stop, for delayed saves: 0 s.
    pub settle: Duration,
    /// The time for which requests are still forwarded after the hand-over: 5 s.
    pub linger: Duration,
    /// The longest wait from the end of a request to the start of its response: 60 s. gRPC calls keep their own deadlines.
    pub response_timeout: Duration,
    /// The number of unanswered requests beyond which further ones get 503: 10,000. Open streams do not count.
    pub max_requests: usize,
    /// If set, requests are forwarded over TLS, and this PEM file holds the authority to trust.
    pub tls_ca: Option<PathBuf>,
    /// If set, each request adds a line of JSON to this file. `-` is standard output.
    pub access_log: Option<PathBuf>,
    /// True if keys are counted for [`ShardLayer::hot_keys`]. By default, none is kept.
    pub counts_keys: bool,
}

impl Default for Options {
    /// Returns the defaults, for a namespace that declares the place of its keys.
    fn default() -> Self {
        Self {
            keys: Vec::new(),
            cache: None,
            reads: Vec::new(),
            streams: Vec::new(),
            namespace: None,
            serves_keyless: false,
            ready_path: Some("/readyz".to_owned()),
            hold: Duration::from_secs(10),
            drain: Duration::from_secs(10),
            settle: Duration::ZERO,
            linger: Duration::from_secs(5),
            response_timeout: Duration::from_secs(60),
            max_requests: REQUESTS_MAX.get(),
            tls_ca: None,
            access_log: None,
            counts_keys: false,
        }
    }
}

impl Options {
    /// Returns the defaults, with one place of the key. In `/orders/42`, `path:2` is `42`.
    pub fn key(place: impl Into<String>) -> Self {
        Self {
            keys: vec![place.into()],
            ..Self::default()
        }
    }

    /// Refuses a service that could serve a stale value of an exclusive key.
    fn check_cache(&self, namespace: &Namespace, has_listener: bool) -> Result<()> {
        match self.cache {
            None if namespace.is_exclusive => Err(Error::invalid(
                format!(
                    "cannot serve {}: `options.cache` is missing, and a service that remembers a key can lose updates",
                    namespace.name
                ),
                "keep values in a `KeyCache`, and set `options.cache = Some(Cache::Token)`. Use `Cache::None` if the \
                 service keeps nothing between requests, or `Cache::Listener` if its `stop` saves and drops a shard",
            )),
            Some(Cache::Listener) if !has_listener => Err(Error::invalid(
                "cannot use `Cache::Listener`: the join has no listener",
                "give it one with `.listener()` or `.duty()`, whose `stop` saves and drops the shard's keys",
            )),
            None | Some(Cache::None | Cache::Token | Cache::Listener) => Ok(()),
        }
    }

    fn settings(&self) -> Settings {
        Settings {
            no_key: if self.serves_keyless {
                NoKey::Local
            } else {
                NoKey::Refuse
            },
            preflight: Preflight::Local,
            requests_max: self.max_requests,
            hold: self.hold.min(LIMIT_MAX),
            drain: self.drain,
            response_timeout: self.response_timeout.min(LIMIT_MAX),
            refused_path: None,
        }
    }
}

/// A peer, and the layer for its server. Apply it outside all layers that change a request's path, or that may answer
/// a request themselves, as those for CORS and authentication do. Other peers forward only to a server whose layer
/// has answered their probe, `OPTIONS /`.
///
/// A request with a key reaches the service with its [`Claim`](api_client::peer::Claim) as an extension.
/// A read has a [`ReadClaim`](api_client::peer::ReadClaim) too, and on a reader it has only that.
#[derive(Clone)]
pub struct ShardLayer(Arc<Shared>);

struct Shared {
    relay: Relay,
    member: Member,
    reporter: Arc<Reporter>,
    options: Options,
    is_ready: AtomicBool,
    /// Set once the mesh can give this peer shards.
    placeable: OnceCell<()>,
}

impl ShardLayer {
    /// Loads the shard map, and joins. The peer's endpoint is the address at which other peers reach the server.
    ///
    /// # Errors
    /// An option is missing, is invalid or contradicts the namespace. The namespace is missing or another service's.
    /// The mesh does not give out the key with which peers recognise each other, or the peer cannot join.
    pub async fn join(mut join: Join, options: Options) -> Result<Self> {
        let tls = TlsOptions {
            tls_ca: options.tls_ca.clone(),
            ..TlsOptions::default()
        };
        let own_rules = Rules::new(&options.keys, &options.reads, &options.streams);
        let own_rules = own_rules.map_err(|why| Error::invalid("cannot use the layer's request rules", why))?;
        let peers = crate::http::client::Client::new(&tls)?;

        let has_listener = join.has_listener();
        let (service, client) = join.target()?;
        let namespace = Namespace::connect(&client, options.namespace.as_deref().unwrap_or(service)).await?;
        namespace.check_service(service)?;
        let followed = namespace.follow(own_rules, Role::Peer).await?;
        options.check_cache(&namespace, has_listener)?;

        let access_log = options.access_log.as_deref();
        let reporter = Reporter::new(Some(service), &namespace.name, access_log, options.counts_keys)?;
        let limits = Limits {
            drain: options.drain.min(LIMIT_MAX),
            settle: options.settle.min(LIMIT_MAX),
            exits_first: false,
        };
        let custody = Custody::new(&namespace.name, namespace.is_exclusive, limits);
        // A listener may serve the service's other namespaces.
        if options.namespace.is_some() || !has_listener {
            join = join.only_namespace(&namespace.name);
        }
        let endpoint = join.endpoint().to_owned();
        let member = join
            .request_rules(&namespace.name, followed.rules.for_join())
            .drain(Arc::new(Handlers(Arc::clone(&custody))))
            .await?;

        reporter.on_join(member.id(), member.serving(), Arc::clone(&custody));
        let relay = Relay::new(options.settings(), &namespace, followed, peers, Arc::clone(&reporter));
        Ok(Self(Arc::new(Shared {
            relay: relay.with_peer(member.clone(), endpoint, custody),
            member,
            reporter,
            options,
            is_ready: AtomicBool::new(true),
            placeable: OnceCell::new(),
        })))
    }

    /// Returns the peer. A task that outlives its request, such as a WebSocket, must hold its key itself.
    pub fn member(&self) -> &Member {
        &self.0.member
    }

    /// Returns the metrics of `mesh agent` for this layer, in the OpenMetrics format.
    pub fn metrics(&self) -> String {
        self.0.reporter.encode_metrics()
    }

    /// Returns a table of the keys with the most requests; `None` without [`Options::counts_keys`].
    pub fn hot_keys(&self) -> Option<String> {
        self.0.reporter.hot_keys()
    }

    /// Fails the readiness check, hands the shards over, and lingers. Keep the server running until this returns.
    ///
    /// # Errors
    /// As [`Member::stop`].
    pub async fn leave(&self) -> Result<()> {
        self.0.is_ready.store(false, Ordering::Relaxed);
        let stopped = self.0.member.stop().await;
        self.0.relay.begin_leaving();
        sleep(self.0.options.linger).await;
        self.0.relay.close_streams().await;
        self.0.reporter.flush().await;
        stopped
    }

    /// Waits for `SIGTERM`, `SIGINT` or the peer's failure, and then [leaves](Self::leave). A second signal ends that.
    /// Give it to the server as its signal for a graceful shutdown. A failure is logged.
    pub async fn shutdown(self) {
        let leave = async {
            let mut signals = Signals::listen()?;
            signals.or(self.0.member.wait()).await;
            signals.or(self.leave()).await.unwrap_or(Ok(()))
        };
        if let Err(error) = leave.await {
            tracing::error!(%error, "the peer has failed");
        }
    }
}

/// Drains the handlers in this process. Those that are overdue when their shard must stop are dropped.
struct Handlers(Arc<Custody>);

impl Drain for Handlers {
    fn before_move(&self, shard: &Shard) -> BoxFuture<'static, std::result::Result<DrainGuard, String>> {
        Box::pin(Arc::clone(&self.0).before_move(shard.clone()))
    }

    fn before_stop(&self, shard: &Shard, reason: StopReason) -> BoxFuture<'static, ()> {
        let (custody, keys) = (Arc::clone(&self.0), self.0.keys_of(shard));
        let drained = Arc::clone(&custody).before_stop(shard.clone(), reason);
        Box::pin(async move {
            drained.await;
            if let Some(keys) = keys {
                custody.cut_all(&keys).await;
            }
        })
    }

    fn blocker(&self, shard: &Shard) -> Option<Blocker> {
        self.0.blocker(shard)
    }

    fn on_hand_over(&self, deadline: Instant) {
        self.0.begin_hand_over(deadline);
    }

    fn before_leave(&self) -> BoxFuture<'static, DrainGuard> {
        let custody = Arc::clone(&self.0);
        Box::pin(async move {
            let gate = custody.add_gate(KEYS, Purpose::Move);
            gate.drained().await;
            custody.cut_all(&KEYS).await;
            custody.on_exit(&KEYS);
            Box::new(gate) as DrainGuard
        })
    }
}

impl<S> Layer<S> for ShardLayer {
    type Service = Sharded<S>;

    fn layer(&self, inner: S) -> Sharded<S> {
        let shared = Arc::clone(&self.0);
        Sharded { shared, inner }
    }
}

/// A service inside a [`ShardLayer`].
#[derive(Clone)]
pub struct Sharded<S> {
    shared: Arc<Shared>,
    inner: S,
}

impl<S, A, B> Service<Request<A>> for Sharded<S>
where
    S: Service<Request<RequestBody>, Response = Response<B>, Error: Send, Future: Send> + Clone + Send + 'static,
    A: ByteBody,
    B: ByteBody,
{
    type Response = Response<ResponseBody>;
    type Error = S::Error;
    type Future = BoxFuture<'static, std::result::Result<Self::Response, S::Error>>;

    /// A forwarded request does not wait for the inner service.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::result::Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<A>) -> Self::Future {
        let (shared, inner) = (Arc::clone(&self.shared), self.inner.clone());
        Box::pin(async move {
            // The path of a peer's probe may be that of the readiness check.
            let is_from_client = !request.headers().contains_key(crate::http::headers::HOP);
            if is_from_client && shared.options.ready_path.as_deref() == Some(request.uri().path()) {
                shared.placeable.get_or_init(|| shared.member.placeable()).await;
                return Ok(readiness(shared.is_ready.load(Ordering::Relaxed), Some(&shared.relay)));
            }
            let mut handler = Handler { inner, error: None };
            let response = shared.relay.handle(request, None, &mut handler).await;
            handler.error.map_or(Ok(response), Err)
        })
    }
}

/// The inner service for one request, and its error.
struct Handler<S: Service<Request<RequestBody>>> {
    inner: S,
    error: Option<S::Error>,
}

impl<S, B> Serve for Handler<S>
where
    S: Service<Request<RequestBody>, Response = Response<B>, Error: Send, Future: Send> + Clone + Send + 'static,
    B: ByteBody,
{
    async fn serve(&mut self, running: Running, call: &mut Call) -> Outcome {
        let (mut head, body) = call.attempt()?;
        (head.version, head.extensions) = (call.head.version, std::mem::take(&mut call.extensions));
        running.announce(&mut head.headers);
        running.attach(&mut head.extensions);
        let (exchange, mut inner) = (Exchange::new(running, call, None), self.inner.clone());
        let response = async move {
            poll_fn(|cx| inner.poll_ready(cx)).await?;
            inner.call(Request::from_parts(head, body)).await
        };
        let mut served = Detachable::new(exchange, response, |mut exchange, response| {
            let response = response.inspect_err(|_| exchange.fail(true));
            response.map(|response| exchange.pass(response.map(Box::pin)))
        });
        served.wait(call).await?.map_err(|error| {
            self.error = Some(error);
            Failure::Broken(Cause::Broken.with("the handler has returned an error"))
        })
    }
}
