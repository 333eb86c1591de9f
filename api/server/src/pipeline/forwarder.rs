//! Forwards a request to the leader or to another cluster, over one HTTP/2 connection that is kept.
//!
//! The leader's answer is read to its end before any of it is passed on: one that breaks off becomes an error that says so.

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

/// Headers that belong to one connection and are not carried on. The caller's credential is: the leader judges it.
const LEFT_BEHIND: [HeaderName; 7] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::HOST,
    header::PROXY_AUTHORIZATION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::EXPECT,
];

/// For how long new requests go over the same connection. The leader refuses a key of this node that was replaced, and is told
/// of the replacement only after this time, so no request is sent with the old one then.
const USED_FOR: Duration = Duration::from_secs(2);
/// The largest answer that is passed on. Pages of the largest records stay far below.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How often a request is sent again that the leader has not looked at, because it was closing the connection.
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
    /// Knows the members' current keys.
    handle: raft::Handle,
    connect_within: Duration,
    /// Ends the connection: nothing that goes over it is waited for any more.
    over: CancellationToken,
    clock: Arc<dyn Clock>,
    current: Mutex<Option<KeptConnection>>,
    /// The leader that was connected to last.
    connecting: Mutex<Option<(Destination, Arc<ConnectLock>)>>,
}

/// Locked while a connection is made, so that all requests that come meanwhile share it: the leader takes only so many new
/// connections from one address. Holds why the last attempt failed and when, which they share as well.
type ConnectLock = tokio::sync::Mutex<Option<(Instant, String)>>;

/// The connection that is kept.
struct KeptConnection {
    to: Destination,
    /// Who the leader proved to be.
    identity: Option<PeerIdentity>,
    sender: SendRequest<Full<Bytes>>,
    made: Instant,
}

impl KeptConnection {
    /// Whether further requests can go this way.
    fn is_good(&self, now_s: u64) -> bool {
        let disowned = |identity: &PeerIdentity| identity.standing.is_withdrawn() || identity.has_expired(now_s);
        !self.sender.is_closed() && self.made.elapsed() < USED_FOR && !self.identity.as_ref().is_some_and(disowned)
    }
}

impl Forwarder {
    pub(super) fn new(
        dial: Arc<dyn Dial>,
        handle: raft::Handle,
        clock: Arc<dyn Clock>,
        connect_within: Duration,
        over: CancellationToken,
    ) -> Self {
        Self {
            dial,
            handle,
            connect_within,
            over,
            clock,
            current: Mutex::new(None),
            connecting: Mutex::new(None),
        }
    }

    /// Sends a request to the leader and answers what it answers.
    ///
    /// # Errors
    /// `unavailable` or `deadline_exceeded`, saying whether the request may have taken effect.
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
                let request = request(to, context, body.clone(), deadline)?;
                let sent = Instant::now();
                match sender.send_request(request).await {
                    Ok(response) => return whole(response).await,
                    Err(error) if is_untouched(&error) && resends < RESENDS_MAX => {
                        self.forget(to, sent);
                        resends += 1;
                    }
                    Err(error) => {
                        self.forget(to, sent);
                        return Err(lost(&error));
                    }
                }
            }
        };
        tokio::select! {
            biased;
            answer = exchange => answer,
            () = sleep_until(deadline) => {
                Err(Error::uncertain(Code::DeadlineExceeded, "the leader did not answer in time"))
            }
            () = self.over.cancelled() => {
                Err(Error::uncertain(Code::Unavailable, "this node stopped before the leader answered"))
            }
        }
    }

    /// The kept connection, or a new one.
    async fn sender(&self, to: &Destination, deadline: Instant) -> Result<SendRequest<Full<Bytes>>, Error> {
        if let Some(sender) = self.kept(to) {
            return Ok(sender);
        }
        let unreachable = |why: String| {
            Error::new(Code::Unavailable, format!("{to}, cannot be reached from here: {why}"))
                .with(|problem| problem.retry_after_ms = 200)
                .hint("nothing was changed; try again, or send the request to the leader itself")
        };
        let began = Instant::now();
        let connecting = self.connecting(to);
        let connect = async {
            let mut failed = connecting.lock().await;
            if let Some(sender) = self.kept(to) {
                return Ok(sender);
            }
            if let Some((at, why)) = &*failed
                && *at > began
            {
                return Err(why.clone());
            }
            let connected = self.connect(to).await;
            *failed = connected.as_ref().err().map(|why| (Instant::now(), why.clone()));
            connected
        };
        tokio::time::timeout_at(deadline.min(began + self.connect_within), connect)
            .await
            .map_err(|_| unreachable("no connection in time".to_owned()))?
            .map_err(unreachable)
    }

    fn kept(&self, to: &Destination) -> Option<SendRequest<Full<Bytes>>> {
        let current = self.current.lock();
        let kept = current.as_ref().filter(|kept| kept.to == *to);
        let good = kept.filter(|kept| kept.is_good(self.clock.wall_ms() / 1000));
        good.map(|kept| kept.sender.clone())
    }

    fn connecting(&self, to: &Destination) -> Arc<ConnectLock> {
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

    /// Makes a connection and keeps it. The error says why there is none.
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
        let over = self.over.clone();
        tokio::spawn(async move {
            tokio::select! {
                _ = connection => {}
                () = over.cancelled() => {}
            }
        });
        *self.current.lock() = Some(KeptConnection {
            to: to.clone(),
            identity: info.identity,
            sender: sender.clone(),
            made: Instant::now(),
        });
        Ok(sender)
    }

    /// Checks the far side of a new connection before a caller's credential is sent to it.
    fn check_identity(&self, to: &Destination, identity: Option<&PeerIdentity>) -> Result<(), String> {
        let (is_expected, why) = match to {
            Destination::Leader(leader) => {
                let key = identity.and_then(|identity| identity.key);
                let is_current = self.handle.view().state().cluster.admits_key(leader.node, key);
                (is_current, "the key that it shows was replaced")
            }
            Destination::Cluster { mesh, id, address: _ } => {
                let node = identity.and_then(|identity| node_identity(&identity.uri));
                let is_named = node.is_some_and(|node| node.mesh == *mesh && node.cluster == *id);
                (is_named, "its certificate names another cluster")
            }
        };
        is_expected.then_some(()).ok_or_else(|| why.to_owned())
    }

    /// Forgets the connection over which a request was sent then. One that was made since is good.
    fn forget(&self, to: &Destination, sent: Instant) {
        let mut current = self.current.lock();
        if current.as_ref().is_some_and(|kept| kept.to == *to && kept.made <= sent) {
            *current = None;
        }
    }
}

fn lost(error: &dyn std::error::Error) -> Error {
    Error::uncertain(Code::Unavailable, format!("the leader's answer was lost: {error}"))
}

/// Returns true if the leader has not looked at a request: it never left, or came after the last one that was taken on its
/// connection (RFC 9113 §6.8, §8.7).
fn is_untouched(error: &hyper::Error) -> bool {
    let refused = |error: &h2::Error| error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM);
    let source = std::error::Error::source(error).and_then(|source| source.downcast_ref::<h2::Error>());
    error.is_canceled() || source.is_some_and(|error| error.is_remote() && refused(error))
}

fn request(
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
    *request.uri_mut() = uri.map_err(|_| Error::internal("the leader's address is not one"))?;
    *request.version_mut() = Version::HTTP_2;
    let left_ms = deadline.saturating_duration_since(Instant::now()).as_millis();
    let headers: &mut HeaderMap = request.headers_mut();
    *headers = head.headers.clone();
    for name in LEFT_BEHIND {
        headers.remove(name);
    }
    headers.remove(ROUTE);
    headers.remove(TIMEOUT);
    // The node that the client is connected to adds the routing table.
    headers.remove(proto::names::ROUTING);
    // Counted here, where the client fell back to.
    headers.remove(TRANSPORT_DOWNGRADE);
    headers.remove("grpc-timeout");
    headers.remove("keep-alive");
    let text = |value: String| HeaderValue::try_from(value).map_err(|_| Error::internal("a header that is none"));
    trace::hand_on(headers);
    headers.insert(HeaderName::from_static(TIMEOUT), text(format!("{left_ms}ms"))?);
    headers.insert(HeaderName::from_static(REQUEST_ID), text(exchange.request_id.clone())?);
    let on_behalf = Forwarded {
        principal: Arc::clone(&caller.principal),
        transport: exchange.transport,
        address: exchange.address,
    };
    let on_behalf = on_behalf
        .encode()
        .ok_or_else(|| Error::internal("a caller that cannot be named in a header"))?;
    headers.insert(HeaderName::from_static(forwarded::HEADER), on_behalf);
    caller.attach_certificate(headers);
    Ok(request)
}

/// Reads an answer to its end.
async fn whole(response: Response<hyper::body::Incoming>) -> Result<Response<Body>, Error> {
    let (mut head, body) = response.into_parts();
    for name in [
        header::ALT_SVC,
        header::CONNECTION,
        header::TRANSFER_ENCODING,
        header::UPGRADE,
    ] {
        head.headers.remove(name);
    }
    let collected = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
    let collected = collected.map_err(|error| lost(&*error))?;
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

    /// Connects to a leader that says nothing. The first attempt fails.
    #[derive(Default)]
    struct Silent {
        dialled: AtomicUsize,
        /// Lets those who are connecting go on.
        go_on: Notify,
        far: Mutex<Vec<DuplexStream>>,
    }

    impl Dial for Silent {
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
    async fn requests_that_come_at_once_share_a_connection() {
        let engines = Disks::default().open();
        let handle = testing::start_node(&Network::default(), 1, engines, testing::config()).await;
        let dial = Arc::new(Silent::default());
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
            // Polled in this order, so that all have come before anybody is connected.
            let all = join_all((0..20).map(|_| forwarder.sender(&leader, deadline)));
            let (all, ()) = join(all, async { dial.go_on.notify_waiters() }).await;
            assert!(all.iter().all(|sender| sender.is_ok() == connects));
        }
        assert_eq!(dial.dialled.load(Ordering::Relaxed), 2);
    }
}
