//! Accepts connections of HTTP/1.1 and HTTP/2, and closes them gracefully.

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use api_client::{Error, Result};
use futures::FutureExt as _;
use http::{HeaderValue, Request, Response, Version};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    runtime::Handle,
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::{either::Either, sync::CancellationToken, task::TaskTracker};

use super::{
    abort::Abortable,
    empty_data::EmptyData,
    headers::Origin,
    http2::STREAM_BYTES_MAX,
    reply::Body,
    sockets::{Socket, Take, keep_alive},
    tls::{TlsOptions, TlsServer},
};
use crate::throttle::Throttle;

/// Further connections are closed at once.
const CONNECTIONS_MAX: usize = 30_000;
/// The streams of one HTTP/2 connection. Its window has room for all, so that a paused one delays no other.
const STREAMS_MAX: u32 = 4_000;
const BACKLOG: u32 = 4_096;
/// The time that a client has for the TLS handshake, and then for its first request.
const FIRST_REQUEST_WITHIN: Duration = Duration::from_secs(30);
/// The time for each later request's headers, pause included. It is above the 60 s of common load balancers.
const NEXT_REQUEST_WITHIN: Duration = Duration::from_secs(75);
const HEADER_BYTES_MAX: u32 = 64 * 1024;
/// The pause after a failed accept, such as when no descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const WARN_EVERY: Duration = Duration::from_secs(60);

/// A bound socket that does not accept yet. Its connections will run on the runtime that bound it.
pub struct Listener {
    runtime: Handle,
    socket: TcpListener,
    /// The address, with the port that the kernel has chosen.
    pub address: SocketAddr,
    tls: Option<TlsServer>,
}

/// A listener that accepts.
#[derive(Clone, Default)]
pub struct Server {
    closing: CancellationToken,
    dismissal: Arc<Notify>,
    connections: TaskTracker,
    parse_errors: Arc<Throttle>,
}

impl Listener {
    /// Binds the address that `flag` has given. It serves TLS if the options name a certificate.
    pub fn bind(flag: &str, address: SocketAddr, tls: &TlsOptions) -> Result<Self> {
        let tls = tls.server()?;
        let bind = || {
            let socket = if address.is_ipv4() {
                TcpSocket::new_v4()
            } else {
                TcpSocket::new_v6()
            }?;
            socket.set_reuseaddr(true)?;
            keep_alive(&socket);
            socket.bind(address)?;
            let socket = socket.listen(BACKLOG)?;
            Ok(Self {
                runtime: Handle::current(),
                address: socket.local_addr()?,
                socket,
                tls,
            })
        };
        bind().map_err(|error: io::Error| {
            let hint = format!("give {flag} a free port, at an address of this machine");
            Error::invalid(format!("cannot listen on {address}: {error}"), hint)
        })
    }

    /// Passes each request to `respond`, even if clients have used up all other sockets.
    pub fn serve_admin<F>(self, respond: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static) -> Server
    where
        F: Future<Output = Response<Body>> + Send + 'static,
    {
        self.serve(Socket::own, move |request, _| respond(request))
    }

    /// Passes each request to `handle`, with its origin.
    pub(crate) fn serve<H, F>(self, take: Take, handle: H) -> Server
    where
        H: Fn(Request<Incoming>, Option<Origin>) -> F + Clone + Send + 'static,
        F: Future<Output = Response<Body>> + Send + 'static,
    {
        let server = Server::default();
        let own = server.clone();
        self.runtime
            .spawn(server.closing.clone().run_until_cancelled_owned(async move {
                let mut warned: Option<Instant> = None;
                loop {
                    match self.socket.accept().await {
                        Ok((stream, client)) => {
                            let socket = take().filter(|_| own.connections.len() < CONNECTIONS_MAX);
                            let Some(socket) = socket else {
                                if warned.is_none_or(|time| time.elapsed() > WARN_EVERY) {
                                    warned = Some(Instant::now());
                                    let open = own.connections.len();
                                    tracing::warn!(
                                        open,
                                        "closing new connections at once: add agents, or raise `ulimit -n`"
                                    );
                                }
                                continue;
                            };
                            let (tls, handle) = (self.tls.as_ref().map(|tls| tls.borrow().clone()), handle.clone());
                            let client = HeaderValue::try_from(client.ip().to_canonical().to_string()).ok();
                            let client = client.map(|address| Origin {
                                address,
                                is_tls: tls.is_some(),
                            });
                            let handle = move |request| handle(request, client.clone());
                            own.connections
                                .spawn(serve_connection((stream, socket), tls, own.clone(), handle));
                        }
                        Err(error) => {
                            tracing::warn!(%error, "cannot accept a connection");
                            sleep(ACCEPT_PAUSE).await;
                        }
                    }
                }
            }));
        server
    }
}

impl Server {
    /// Tells the present HTTP/2 clients to begin further calls on a new connection. They would reopen their cut streams here.
    pub fn dismiss_http2(&self) {
        self.dismissal.notify_waiters();
    }

    /// Stops accepting, and waits for the running requests until a time limit.
    pub async fn close(&self, within: Duration) {
        self.closing.cancel();
        self.connections.close();
        timeout(within, self.connections.wait()).await.ok();
    }
}

async fn serve_connection<F>(
    (stream, socket): (TcpStream, Socket),
    tls: Option<TlsAcceptor>,
    server: Server,
    handle: impl Fn(Request<Incoming>) -> F + Send + 'static,
) where
    F: Future<Output = Response<Body>> + Send + 'static,
{
    stream.set_nodelay(true).ok();
    let client = stream.peer_addr().ok().map(|address| address.ip());
    let version = Arc::new(OnceLock::new());
    let stream = Abortable::new(stream, Arc::clone(&version));
    let stream = match tls {
        None => Either::Left(stream),
        Some(tls) => match timeout(FIRST_REQUEST_WITHIN, Box::pin(tls.accept(stream))).await {
            Ok(Ok(stream)) => Either::Right(Box::new(stream)),
            Ok(Err(_)) | Err(_) => return,
        },
    };
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(NEXT_REQUEST_WITHIN)
        .max_buf_size(HEADER_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .initial_stream_window_size(STREAM_BYTES_MAX)
        .initial_connection_window_size(STREAMS_MAX * STREAM_BYTES_MAX)
        .max_send_buf_size(STREAM_BYTES_MAX as usize)
        .keep_alive_interval(NEXT_REQUEST_WITHIN)
        .max_header_list_size(HEADER_BYTES_MAX);
    let mark = Arc::clone(&version);
    let service = service_fn(move |request: Request<Incoming>| {
        mark.get_or_init(|| request.version());
        let is_http1 = request.version() < Version::HTTP_2;
        handle(request).map(move |mut response| {
            if is_http1 {
                response.body_mut().fail_without_trailers();
            }
            Ok::<_, Infallible>(response)
        })
    });
    let stream = TokioIo::new(socket.carry(stream, EmptyData::FROM_CLIENT));
    let mut connection = pin!(builder.serve_connection_with_upgrades(stream, service));
    let stays_unused = async {
        sleep(FIRST_REQUEST_WITHIN).await;
        version.get().is_none()
    };
    let is_dismissed = server
        .dismissal
        .notified()
        .map(|()| version.get() == Some(&Version::HTTP_2));
    tokio::select! {
        biased;
        ended = &mut connection => {
            if let Err(error) = ended
                && error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse)
                && let Some(skipped) = server.parse_errors.admit()
            {
                tracing::info!(%error, client = client.map(tracing::field::display), skipped, "cannot parse a request");
            }
            return;
        }
        true = stays_unused => return,
        true = is_dismissed => {}
        () = server.closing.cancelled() => {}
    }
    connection.as_mut().graceful_shutdown();
    connection.await.ok();
}
