//! Forwards a request to the leader or to another cluster, over one cached HTTP/2 connection.
//!
//! The whole response is read before any of it is relayed, so that a truncated response becomes an explicit error.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Uri, Version, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use proto::codes::Code;
use raft::{
    env::{Clock, Dial, PeerIdentity, Purpose, Target},
    error::Leader,
};
use statemachine::{ClusterId, MeshId};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use super::context::RequestContext;
use crate::{
    Error,
    auth::{
        forwarded::{self, Forwarded},
        node_identity,
    },
    telemetry::trace,
    wire::headers::{REQUEST_ID, ROUTE, TIMEOUT, TRANSPORT_DOWNGRADE},
};

/// Hop-by-hop headers, which are not forwarded. The caller's credential is forwarded, because the leader verifies it.
const HOP_BY_HOP: [HeaderName; 7] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::HOST,
    header::PROXY_AUTHORIZATION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::EXPECT,
];

/// Time for which a connection is reused. The leader rejects a replaced key of this node, but learns of the replacement
/// only after this time. By then no request uses the old key.
const REUSE_FOR: Duration = Duration::from_secs(2);
/// Maximum size of a relayed response. Pages of the largest records are much smaller.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum number of resends of a request that the leader did not process because it was closing the connection.
const RESENDS_MAX: usize = 3;

/// The node that a request is forwarded to.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Destination {
    /// This cluster's leader.
    Leader(Leader),
    /// A node of another cluster.
    Cluster {
        mesh: MeshId,
        id: ClusterId,
        address: String,
    },
}

impl Destination {
    fn address(&self) -> &str {
        match self {
            Self::Leader(leader) => &leader.api,
            Self::Cluster { address, .. } => address,
        }
    }

    fn target(&self) -> Target {
        let (node, purpose) = match self {
            Self::Leader(leader) => (Some(leader.node), Purpose::Api),
            Self::Cluster { .. } => (None, Purpose::Link),
        };
        let address = self.address().to_owned();
        Target { node, address, purpose }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader(leader) => write!(f, "the leader, node {}", leader.node),
            Self::Cluster { id, address, .. } => write!(f, "cluster `{id}`, at {address}"),
        }
    }
}

/// Forwards requests to one destination at a time.
pub(super) struct Forwarder {
    dial: Arc<dyn Dial>,
    /// Provides the members' current keys.
    handle: raft::Handle,
    connect_within: Duration,
    /// Closes the connection when the shutdown grace period ends.
    aborted: CancellationToken,
    clock: Arc<dyn Clock>,
    current: Mutex<Option<CachedConnection>>,
    /// The most recent destination, with its connect lock.
    connecting: Mutex<Option<(Destination, Arc<ConnectLock>)>>,
}

/// Held while connecting, so that concurrent requests share one connection. The leader limits new connections per
/// address. It stores the time and error of the last failed attempt, which waiting requests also share.
type ConnectLock = tokio::sync::Mutex<Option<(Instant, String)>>;

/// The cached connection.
struct CachedConnection {
    to: Destination,
    /// The destination's verified identity.
    identity: Option<PeerIdentity>,
    sender: SendRequest<Full<Bytes>>,
    opened_at: Instant,
}

impl CachedConnection {
    /// Returns true if the connection can be reused.
    fn is_reusable(&self, now_s: u64) -> bool {
        let is_untrusted = |identity: &PeerIdentity| identity.status.is_revoked() || identity.has_expired(now_s);
        !self.sender.is_closed()
            && self.opened_at.elapsed() < REUSE_FOR
            && !self.identity.as_ref().is_some_and(is_untrusted)
    }
}

impl Forwarder {
    pub(super) fn new(
        dial: Arc<dyn Dial>,
        handle: raft::Handle,
        clock: Arc<dyn Clock>,
        connect_within: Duration,
        aborted: CancellationToken,
    ) -> Self {
        Self {
            dial,
            handle,
            connect_within,
            aborted,
            clock,
            current: Mutex::new(None),
            connecting: Mutex::new(None),
        }
    }

    /// Sends a request to the destination and returns its response.
    ///
    /// # Errors
    /// `unavailable` or `deadline_exceeded`. The error states whether the request may have taken effect.
    pub(super) async fn send(
        &self,
        to: &Destination,
        context: &RequestContext<'_>,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Response<Body>, Error> {
        let exchange = async {
            let mut resends = 0;
            loop {
                let mut sender = self.sender(to, deadline).await?;
                let request = build_request(to, context, body.clone(), deadline)?;
                let sent_at = Instant::now();
                match sender.send_request(request).await {
                    Ok(response) => return read_whole(response).await,
                    Err(error) if is_unprocessed(&error) && resends < RESENDS_MAX => {
                        self.evict_connection(to, sent_at);
                        resends += 1;
                    }
                    Err(error) => {
                        self.evict_connection(to, sent_at);
                        return Err(response_lost_error(&error));
                    }
                }
            }
        };
        tokio::select! {
            biased;
            result = exchange => result,
            () = sleep_until(deadline) => {
                Err(Error::uncertain(Code::DeadlineExceeded, "the leader did not respond in time"))
            }
            () = self.aborted.cancelled() => {
                Err(Error::uncertain(Code::Unavailable, "this node stopped before the leader responded"))
            }
        }
    }

    /// Returns the cached connection, or a new one.
    async fn sender(&self, to: &Destination, deadline: Instant) -> Result<SendRequest<Full<Bytes>>, Error> {
        if let Some(sender) = self.cached(to) {
            return Ok(sender);
        }
        let unreachable = |why: String| {
            Error::new(Code::Unavailable, format!("{to}, cannot be reached from here: {why}"))
                .with(|problem| problem.retry_after_ms = 200)
                .hint("nothing was changed; try again, or send the request to the leader itself")
        };
        let resolved = self.dial.resolve(to.address(), deadline).await;
        resolved.map_err(|error| unreachable(error.to_string()))?;
        let started = Instant::now();
        let connecting = self.connect_lock(to);
        let connect = async {
            let mut failed = connecting.lock().await;
            if let Some(sender) = self.cached(to) {
                return Ok(sender);
            }
            if let Some((at, why)) = &*failed
                && *at > started
            {
                return Err(why.clone());
            }
            let connected = self.connect(to).await;
            *failed = connected.as_ref().err().map(|why| (Instant::now(), why.clone()));
            connected
        };
        tokio::time::timeout_at(deadline.min(started + self.connect_within), connect)
            .await
            .map_err(|_| unreachable("the connection attempt timed out".to_owned()))?
            .map_err(unreachable)
    }

    fn cached(&self, to: &Destination) -> Option<SendRequest<Full<Bytes>>> {
        let current = self.current.lock();
        let cached = current.as_ref().filter(|cached| cached.to == *to);
        let reusable = cached.filter(|cached| cached.is_reusable(self.clock.wall_ms() / 1000));
        reusable.map(|cached| cached.sender.clone())
    }

    fn connect_lock(&self, to: &Destination) -> Arc<ConnectLock> {
        let mut last = self.connecting.lock();
        if let Some((last, connecting)) = &*last
            && last == to
        {
            return Arc::clone(connecting);
        }
        let connecting = Arc::new(ConnectLock::new(None));
        *last = Some((to.clone(), Arc::clone(&connecting)));
        connecting
    }

    /// Opens and caches a connection, or returns the reason for the failure.
    async fn connect(&self, to: &Destination) -> Result<SendRequest<Full<Bytes>>, String> {
        let (stream, info) = self.dial.dial(&to.target()).await.map_err(|error| error.to_string())?;
        self.check_identity(to, info.identity.as_ref())?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(Duration::from_secs(10));
        let (sender, connection) = builder
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| error.to_string())?;
        let aborted = self.aborted.clone();
        tokio::spawn(async move {
            tokio::select! {
                _ = connection => {}
                () = aborted.cancelled() => {}
            }
        });
        *self.current.lock() = Some(CachedConnection {
            to: to.clone(),
            identity: info.identity,
            sender: sender.clone(),
            opened_at: Instant::now(),
        });
        Ok(sender)
    }

    /// Checks the identity of a new connection's peer before a caller's credential is sent to it.
    fn check_identity(&self, to: &Destination, identity: Option<&PeerIdentity>) -> Result<(), String> {
        let (is_expected, why) = match to {
            Destination::Leader(leader) => {
                let key = identity.and_then(|identity| identity.key);
                let is_current = self.handle.view().state().cluster.accepts_key(leader.node, key);
                (is_current, "it presented a key that was replaced")
            }
            Destination::Cluster { mesh, id, address: _ } => {
                let node = identity.and_then(|identity| node_identity(&identity.uri));
                let is_named = node.is_some_and(|node| node.mesh == *mesh && node.cluster == *id);
                (is_named, "its certificate names another cluster")
            }
        };
        is_expected.then_some(()).ok_or_else(|| why.to_owned())
    }

    /// Drops the cached connection after a failed request, unless it was opened after the request was sent.
    fn evict_connection(&self, to: &Destination, sent_at: Instant) {
        let mut current = self.current.lock();
        if current
            .as_ref()
            .is_some_and(|cached| cached.to == *to && cached.opened_at <= sent_at)
        {
            *current = None;
        }
    }
}

fn response_lost_error(error: &dyn std::error::Error) -> Error {
    Error::uncertain(Code::Unavailable, format!("the leader's response was lost: {error}"))
}

/// Returns true if the leader did not process the request. It was never sent, or came after the connection's last
/// accepted stream (RFC 9113 §6.8, §8.7).
fn is_unprocessed(error: &hyper::Error) -> bool {
    let refused = |error: &h2::Error| error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM);
    let source = std::error::Error::source(error).and_then(|source| source.downcast_ref::<h2::Error>());
    error.is_canceled() || source.is_some_and(|error| error.is_remote() && refused(error))
}

fn build_request(
    to: &Destination,
    context: &RequestContext<'_>,
    body: Bytes,
    deadline: Instant,
) -> Result<Request<Full<Bytes>>, Error> {
    let RequestContext {
        exchange, caller, head, ..
    } = context;
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let uri = Uri::builder()
        .scheme("https")
        .authority(to.address())
        .path_and_query(path)
        .build();
    let mut request = Request::new(Full::new(body));
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = uri.map_err(|_| Error::internal("the leader's address is invalid"))?;
    *request.version_mut() = Version::HTTP_2;
    let remaining_ms = deadline.saturating_duration_since(Instant::now()).as_millis();
    let headers: &mut HeaderMap = request.headers_mut();
    *headers = head.headers.clone();
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
    headers.remove(ROUTE);
    headers.remove(TIMEOUT);
    // The node that the client is connected to adds the routing table.
    headers.remove(proto::names::ROUTING);
    // This node has already counted the client's downgrade.
    headers.remove(TRANSPORT_DOWNGRADE);
    headers.remove("grpc-timeout");
    headers.remove("keep-alive");
    let text = |value: String| HeaderValue::try_from(value).map_err(|_| Error::internal("invalid header value"));
    trace::propagate(headers);
    headers.insert(HeaderName::from_static(TIMEOUT), text(format!("{remaining_ms}ms"))?);
    headers.insert(HeaderName::from_static(REQUEST_ID), text(exchange.request_id.clone())?);
    let on_behalf = Forwarded {
        principal: Arc::clone(&caller.principal),
        transport: exchange.transport,
        address: exchange.address,
    };
    let on_behalf = on_behalf
        .encode()
        .ok_or_else(|| Error::internal("cannot encode the caller in a header"))?;
    headers.insert(HeaderName::from_static(forwarded::HEADER), on_behalf);
    caller.attach_certificate(headers);
    Ok(request)
}

/// Reads a whole response.
async fn read_whole(response: Response<hyper::body::Incoming>) -> Result<Response<Body>, Error> {
    let (mut head, body) = response.into_parts();
    for name in [
        header::ALT_SVC,
        header::CONNECTION,
        header::TRANSFER_ENCODING,
        header::UPGRADE,
    ] {
        head.headers.remove(name);
    }
    let collected = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
    let collected = collected.map_err(|error| response_lost_error(&*error))?;
    let trailers = collected.trailers().cloned();
    let data = Full::new(collected.to_bytes());
    let body = match trailers {
        Some(trailers) => Body::new(data.with_trailers(std::future::ready(Some(Ok(trailers))))),
        None => Body::new(data),
    };
    Ok(Response::from_parts(head, body))
}

#[cfg(test)]
mod tests {
    use std::{
        io,
        net::SocketAddr,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use futures::future::{BoxFuture, join, join_all};
    use raft::{
        env::{BoxStream, ConnInfo},
        testing::{self, Disks, Network, SystemClock},
    };
    use statemachine::NodeId;
    use tokio::{io::DuplexStream, sync::Notify};

    use super::*;

    /// Dials a leader that never responds. The first attempt fails.
    #[derive(Default)]
    struct SilentDialer {
        dialled: AtomicUsize,
        /// Releases the pending dials.
        go_on: Notify,
        far: Mutex<Vec<DuplexStream>>,
    }

    impl Dial for SilentDialer {
        fn dial<'a>(&'a self, _: &'a Target) -> BoxFuture<'a, io::Result<(BoxStream, ConnInfo)>> {
            Box::pin(async move {
                let before = self.dialled.fetch_add(1, Ordering::Relaxed);
                self.go_on.notified().await;
                if before == 0 {
                    return Err(io::Error::from(io::ErrorKind::ConnectionRefused));
                }
                let (near, far) = tokio::io::duplex(64 * 1024);
                self.far.lock().push(far);
                let info = ConnInfo {
                    peer: SocketAddr::from(([127, 0, 0, 1], 1)),
                    identity: None,
                    transport: None,
                    tls: false,
                };
                Ok((Box::new(near) as BoxStream, info))
            })
        }
    }

    #[tokio::test]
    async fn concurrent_requests_share_a_connection() {
        let engines = Disks::default().open();
        let handle = testing::start_node(&Network::default(), 1, engines, testing::config()).await;
        let dial = Arc::new(SilentDialer::default());
        let forwarder = Forwarder::new(
            Arc::clone(&dial) as Arc<dyn Dial>,
            handle.unwrap(),
            Arc::new(SystemClock::default()),
            Duration::from_secs(20),
            CancellationToken::new(),
        );
        let leader = Destination::Leader(Leader {
            node: NodeId(2),
            api: "api-2:1".to_owned(),
        });
        let deadline = Instant::now() + Duration::from_secs(20);
        for connects in [false, true] {
            // Polled in this order, so that all requests are waiting before the dial completes.
            let all = join_all((0..20).map(|_| forwarder.sender(&leader, deadline)));
            let (all, ()) = join(all, async { dial.go_on.notify_waiters() }).await;
            assert!(all.iter().all(|sender| sender.is_ok() == connects));
        }
        assert_eq!(dial.dialled.load(Ordering::Relaxed), 2);
    }
}
