//! One HTTP/2 or HTTP/3 connection, as a service for gRPC.

use std::{
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
    time::Duration,
};

use api_quic::{ClientConnection, CloseReason};
use futures::{FutureExt as _, future::BoxFuture};
use hyper::{
    body::{Body as HttpBody, Bytes, Frame, SizeHint},
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::{Code, Status, body::Body};

use super::unsent::{SendGate, Unsent};
use crate::{
    Downgrade, Endpoint,
    clock::LeaseInstant,
    connect::{BoxStream, ConnectError, Stage, root_cause},
};

/// Maximum number of requests in flight per connection. Further ones wait.
const IN_FLIGHT_MAX: usize = 1_024;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
const STREAM_WINDOW: u32 = 1024 * 1024;
const CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A live connection; cloning shares it.
#[derive(Clone)]
pub(crate) struct Connection {
    wire: Wire,
    pub(crate) origin: http::Uri,
    /// The reason for falling back from HTTP/3, if it was tried.
    pub(crate) downgrade: Option<Downgrade>,
    permits: Arc<Semaphore>,
    /// The send time of the first request that has timed out since the last response.
    unanswered_since: Arc<Mutex<Option<LeaseInstant>>>,
}

/// Identifies a connection, and does not keep it open.
pub(crate) struct ConnectionId(Weak<Semaphore>);

impl ConnectionId {
    pub(crate) fn is_dropped(&self) -> bool {
        self.0.strong_count() == 0
    }
}

impl PartialEq for ConnectionId {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

#[derive(Clone)]
enum Wire {
    H2 {
        send: SendRequest<Body>,
        ended: Arc<Mutex<Option<String>>>,
    },
    H3(ClientConnection),
}

impl Connection {
    /// Performs the HTTP/2 handshake on a stream.
    pub(crate) async fn h2(
        endpoint: &Endpoint,
        stream: BoxStream,
        downgrade: Option<Downgrade>,
    ) -> Result<Self, ConnectError> {
        let (send, driver) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| ConnectError::new(Stage::Http, &error))?;
        let ended = Arc::new(Mutex::new(None));
        let close_reason = Arc::clone(&ended);
        // The task ends when the last handle is dropped or the connection breaks.
        tokio::spawn(async move {
            let why = match driver.await {
                Ok(()) => "the server closed the connection".to_owned(),
                Err(error) => root_cause(&error),
            };
            *close_reason.lock() = Some(why);
        });
        Self::new(endpoint, Wire::H2 { send, ended }, downgrade)
    }

    /// Wraps a QUIC connection for HTTP/3.
    pub(crate) fn h3(endpoint: &Endpoint, quic: ClientConnection) -> Result<Self, ConnectError> {
        Self::new(endpoint, Wire::H3(quic), None)
    }

    fn new(endpoint: &Endpoint, wire: Wire, downgrade: Option<Downgrade>) -> Result<Self, ConnectError> {
        let origin = http::Uri::builder()
            .scheme(if endpoint.is_tls() { "https" } else { "http" })
            .authority(endpoint.authority())
            .path_and_query("/")
            .build()
            .map_err(|error| ConnectError::new(Stage::Http, &error))?;
        Ok(Self {
            wire,
            origin,
            downgrade,
            permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            unanswered_since: Arc::default(),
        })
    }

    /// Records that a request has timed out. Returns the time for which requests have gone unanswered.
    pub(crate) fn record_timeout(&self, sent: LeaseInstant) -> Duration {
        self.unanswered_since.lock().get_or_insert(sent).elapsed()
    }

    /// Records a response on an open stream.
    pub(crate) fn record_response(&self) {
        *self.unanswered_since.lock() = None;
    }

    /// Returns true unless the connection is known to be closed.
    pub(crate) fn is_alive(&self) -> bool {
        match &self.wire {
            Wire::H2 { send, .. } => !send.is_closed(),
            Wire::H3(quic) => quic.ended().is_none(),
        }
    }

    pub(crate) fn id(&self) -> ConnectionId {
        ConnectionId(Arc::downgrade(&self.permits))
    }

    /// `h3` or `h2`.
    pub(crate) fn transport(&self) -> &'static str {
        match &self.wire {
            Wire::H2 { .. } => "h2",
            Wire::H3(_) => "h3",
        }
    }

    /// Returns the number of UDP datagrams received, or `None` for TCP, which the operating system monitors.
    pub(crate) fn datagrams_received(&self) -> Option<u64> {
        match &self.wire {
            Wire::H2 { .. } => None,
            Wire::H3(quic) => Some(quic.datagrams_received()),
        }
    }

    /// Returns true if a QUIC connection ended by idle timeout, in which case TCP may work.
    pub(crate) fn is_idle_timed_out(&self) -> bool {
        match &self.wire {
            Wire::H2 { .. } => false,
            Wire::H3(quic) => quic.ended() == Some(CloseReason::Silent),
        }
    }

    /// Returns why the connection ended, if it did. Waits briefly, because the reason may arrive after the request's
    /// failure.
    pub(crate) async fn close_reason(&self) -> Option<String> {
        for _ in 0..10 {
            let (why, alive) = match &self.wire {
                Wire::H2 { send, ended } => (ended.lock().clone(), !send.is_closed()),
                Wire::H3(quic) => {
                    let why = quic.ended().map(|ended| ended.to_string());
                    (why.clone(), why.is_none())
                }
            };
            if why.is_some() || alive {
                return why;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        None
    }
}

impl tower::Service<http::Request<Body>> for Connection {
    type Response = http::Response<Incoming>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        match &mut self.wire {
            Wire::H2 { send, .. } => send.poll_ready(cx).map_err(Into::into),
            // `call` waits for a free stream itself.
            Wire::H3(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let wire = self.wire.clone();
        let (permits, unanswered_since) = (Arc::clone(&self.permits), Arc::clone(&self.unanswered_since));
        async move {
            let _permit = permits.acquire_owned().await?;
            let gate = SendGate::default();
            let request = request.map(|body| gate.wrap(body));
            let response: Result<Self::Response, BoxError> = match wire {
                Wire::H2 { mut send, .. } => match send.send_request(request).await {
                    Ok(response) => Ok(response.map(Incoming::H2)),
                    Err(_) if gate.withdraw() => Err(Unsent.into()),
                    Err(error) => Err(error.into()),
                },
                Wire::H3(quic) => match quic.client().send(request).await {
                    Ok(response) => Ok(response.map(|body| Incoming::H3(Box::new(body)))),
                    Err(api_quic::Error::Connection(_)) if gate.withdraw() => Err(Unsent.into()),
                    Err(error) => Err(to_status(error).into()),
                },
            };
            response.inspect(|_| *unanswered_since.lock() = None)
        }
        .boxed()
    }
}

/// The body of a response.
pub(crate) enum Incoming {
    H2(hyper::body::Incoming),
    H3(Box<api_quic::Body>),
}

impl HttpBody for Incoming {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut *self {
            Self::H2(body) => Pin::new(body).poll_frame(cx).map_err(Into::into),
            Self::H3(body) => Pin::new(body.as_mut())
                .poll_frame(cx)
                .map_err(|error| to_status(error).into()),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::H2(body) => body.is_end_stream(),
            Self::H3(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::H2(body) => body.size_hint(),
            Self::H3(body) => body.size_hint(),
        }
    }
}

/// Maps an HTTP/3 error to a gRPC status, following gRPC's mapping of `RST_STREAM` and `GOAWAY` in HTTP/2. Keeps the
/// error as the source.
fn to_status(error: api_quic::Error) -> Status {
    use api_quic::{Error, h3::error::Code as H3};
    let code = match &error {
        _ if error.is_untouched() => Code::Unavailable,
        Error::Connection(_) | Error::Closing => Code::Unavailable,
        Error::Stream(code) if *code == H3::H3_REQUEST_CANCELLED.value() => Code::Cancelled,
        Error::Stream(code) if *code == H3::H3_EXCESSIVE_LOAD.value() => Code::ResourceExhausted,
        Error::HeaderTooBig(..) => Code::ResourceExhausted,
        Error::Config(_) | Error::Stream(_) | Error::Length { .. } | Error::Other(_) => Code::Internal,
    };
    let mut status = Status::new(code, error.to_string());
    status.set_source(Arc::new(error));
    status
}

/// Returns true if an HTTP/2 response ended because its socket failed. tonic calls that a protocol error.
pub(crate) fn is_connection_lost(status: &Status) -> bool {
    std::iter::successors(std::error::Error::source(status), |error| error.source())
        .any(|error| error.downcast_ref().is_some_and(h2::Error::is_io))
}

/// Returns true if a request failed before the server did anything with it.
pub(crate) fn is_unprocessed(status: &Status) -> bool {
    let Some(source) = std::error::Error::source(status) else {
        return false;
    };
    let over_h3 = source.downcast_ref().is_some_and(api_quic::Error::is_untouched);
    source.is::<Unsent>() || over_h3 || source.downcast_ref().is_some_and(is_unprocessed_h2)
}

/// Returns true if a request over HTTP/2 was not sent, or the server refused to take it (RFC 9113 §6.8, §8.7).
fn is_unprocessed_h2(error: &hyper::Error) -> bool {
    let by_server = std::error::Error::source(error).and_then(|source| source.downcast_ref::<h2::Error>());
    let by_server = by_server.filter(|error| error.is_remote());
    error.is_canceled()
        || error.is_closed()
        || by_server.is_some_and(|error| error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
}
