//! A tower layer that serves each request at its key's owner, for axum, tonic and hyper.
//!
//! A request whose key this peer owns goes to your service, under a claim that a hand-over waits for. Any other is
//! forwarded to its owner, and held while its shard moves. Keys, headers and errors are those of `mesh agent`.
//!
//! **A shard can leave and return.** Drop its cached values in a [`Duty`](api_client::peer::Duty), or compare tokens.
//! Send the claim's token with every write, because only your store can refuse a late one.

use std::{
    future::poll_fn,
    path::PathBuf,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use api_client::{
    Error, Result,
    peer::{Join, Member},
};
use futures::future::BoxFuture;
use http::{Request, Response};
use tokio::time::sleep;
use tower::{Layer, Service};

pub use crate::http::{ByteBody, replay::Attempt as RequestBody, reply::Body as ResponseBody};
use crate::{
    admin::readiness,
    http::tls::TlsOptions,
    metrics::Metrics,
    options::Rules,
    routing::{Call, Failure, Namespace, Outcome, Relay, Serve, running::Running},
    signals::Signals,
};

/// The settings of a [`ShardLayer`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// The places of a request's key: `header:NAME`, `path:N`, `query:NAME` or `cookie:NAME`. The first match wins.
    pub keys: Vec<String>,
    /// The requests that a hot key's readers may serve: `METHOD` or `METHOD:/PATH`. By default, there are none.
    pub reads: Vec<String>,
    /// The namespace of the keys. By default, it has the service's name.
    pub namespace: Option<String>,
    /// True if a request without a key is served here. By default, it gets 400.
    pub serves_keyless: bool,
    /// The path that returns 200 until the peer begins to leave, and then 503. The default is `/readyz`.
    pub ready_path: Option<String>,
    /// The longest wait for a key's owner: 10 s.
    pub hold: Duration,
    /// The time for a running request once its shard stops: 10 s. Its handler is then dropped.
    pub drain: Duration,
    /// The time for which requests are still forwarded after the hand-over: 5 s.
    pub linger: Duration,
    /// The longest wait for the start of a response: 60 s.
    pub response_timeout: Duration,
    /// If set, requests are forwarded over TLS, and this PEM file holds the authority to trust.
    pub tls_ca: Option<PathBuf>,
}

impl Options {
    /// Returns the defaults, with one place of the key. In `/orders/42`, `path:2` is `42`.
    pub fn key(place: impl Into<String>) -> Self {
        Self {
            keys: vec![place.into()],
            reads: Vec::new(),
            namespace: None,
            serves_keyless: false,
            ready_path: Some("/readyz".to_owned()),
            hold: Duration::from_secs(10),
            drain: Duration::from_secs(10),
            linger: Duration::from_secs(5),
            response_timeout: Duration::from_secs(60),
            tls_ca: None,
        }
    }

    fn rules(&self) -> Result<Rules> {
        let parse = |place: &String| {
            let invalid = |hint| Error::invalid(format!("`{place}` is not a key's place"), hint);
            place.parse().map_err(invalid)
        };
        let parse_read = |rule: &String| {
            let invalid = |hint| Error::invalid(format!("`{rule}` is not a rule for reads"), hint);
            rule.parse().map_err(invalid)
        };
        Ok(Rules {
            keys: self.keys.iter().map(parse).collect::<Result<_>>()?,
            reads: self.reads.iter().map(parse_read).collect::<Result<_>>()?,
            takes_keyless: self.serves_keyless,
            hold: self.hold,
            drain: self.drain,
            response_timeout: self.response_timeout,
        })
    }
}

/// A peer, and the layer for its server. Apply it outside all layers that change a request's path.
///
/// A request with a key reaches the service with its [`Claim`](api_client::peer::Claim) as an extension.
/// A read has a [`ReadClaim`](api_client::peer::ReadClaim) too, and on a reader it has only that.
#[derive(Clone)]
pub struct ShardLayer(Arc<Shared>);

struct Shared {
    relay: Relay,
    member: Member,
    metrics: Arc<Metrics>,
    options: Options,
    is_ready: AtomicBool,
}

impl ShardLayer {
    /// Loads the shard map, and joins. The peer's endpoint is the address at which other peers reach the server.
    ///
    /// # Errors
    /// An option is invalid, the namespace is missing or another service's, or the peer cannot join.
    pub async fn join(mut join: Join, options: Options) -> Result<Self> {
        let tls = TlsOptions {
            tls_ca: options.tls_ca.clone(),
            ..TlsOptions::default()
        };
        let (rules, peers) = (options.rules()?, crate::http::client::Client::new(&tls)?);
        let (service, client) = join.target()?;
        let namespace = Namespace::connect(&client, service, options.namespace.as_deref().unwrap_or(service)).await?;
        let (member, metrics) = (join.await?, Arc::new(Metrics::new()));
        Ok(Self(Arc::new(Shared {
            relay: Relay::of_peer(rules, namespace, member.clone(), peers, Arc::clone(&metrics)),
            member,
            metrics,
            options,
            is_ready: AtomicBool::new(true),
        })))
    }

    /// Returns the peer. A task that outlives its request, such as a WebSocket, must hold its key itself.
    pub fn member(&self) -> &Member {
        &self.0.member
    }

    /// Returns the metrics of `mesh agent` for this layer, in the OpenMetrics format.
    pub fn metrics(&self) -> String {
        self.0.metrics.encode()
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
        self.0.relay.closing.cancel();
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
            if shared.options.ready_path.as_deref() == Some(request.uri().path()) {
                return Ok(readiness(shared.is_ready.load(Ordering::Relaxed)));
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
    S: Service<Request<RequestBody>, Response = Response<B>, Error: Send, Future: Send> + Send,
    B: ByteBody,
{
    async fn serve(&mut self, mut running: Running, call: &mut Call) -> Outcome {
        let (mut head, body) = call.attempt()?;
        (head.version, head.extensions) = (call.head.version, std::mem::take(&mut call.extensions));
        running.announce(&mut head.headers);
        running.attach(&mut head.extensions);
        let response = async {
            poll_fn(|cx| self.inner.poll_ready(cx)).await?;
            self.inner.call(Request::from_parts(head, body)).await
        };
        let response = running.wait_for(pin!(response), call.grace()).await?.map_err(|error| {
            self.error = Some(error);
            Failure::Broken("the service has failed".to_owned())
        })?;
        Ok(running.pass(response))
    }
}
