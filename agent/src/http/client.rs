//! Pooled connections to the service and to other agents.

use std::{
    error::Error,
    io,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::{Request, Response, Uri, Version, header::HOST, request::Parts, uri::Scheme};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::{
    client::legacy,
    rt::{TokioExecutor, TokioTimer},
};
use rustls_pki_types::ServerName;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::{
    headers,
    pool::{IDLE_MAX, Pool},
    replay::Attempt,
    root_cause,
    sockets::{Socket, Stream, Take},
    tls::{TlsClient, TlsOptions},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The read buffer of an HTTP/1.1 connection, which also limits a response's headers.
const BUFFER_BYTES_MAX: usize = 128 * 1024;

/// The reason why a request got no response.
pub(crate) enum SendError {
    /// It has provably not reached the server.
    NotSent(String),
    /// It may have had an effect.
    Broken(String),
}

impl SendError {
    fn not_sent(address: &str, error: &(dyn Error + 'static)) -> Self {
        Self::NotSent(format!("cannot connect to {address}: {}", root_cause(error)))
    }

    fn broken(address: &str, error: &(dyn Error + 'static)) -> Self {
        Self::Broken(format!("no response from {address}: {}", root_cause(error)))
    }
}

type Sent = Result<Response<Incoming>, SendError>;

#[derive(Clone)]
pub(crate) struct Client {
    http1: Connector,
    idle: Pool,
    http2: legacy::Client<Connector, Attempt>,
}

impl Client {
    /// Returns a client for the agent's own requests. They work even if clients have used up all sockets.
    /// The caller limits their time: a full listen queue shows a busy service, and not a failed one.
    pub fn own() -> Self {
        Self::with(None, None, Socket::own, Duration::MAX)
    }

    pub fn plain() -> Self {
        Self::with(None, None, Socket::outgoing, CONNECT_TIMEOUT)
    }

    /// Returns a client that uses TLS if the options name an authority.
    pub fn new(tls: &TlsOptions) -> api_client::Result<Self> {
        Ok(Self::with(
            tls.client("http/1.1")?,
            tls.client("h2")?,
            Socket::outgoing,
            CONNECT_TIMEOUT,
        ))
    }

    fn with(http1: Option<TlsClient>, http2: Option<TlsClient>, take: Take, within: Duration) -> Self {
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_MAX);
        Self {
            http1: Connector {
                tls: http1,
                take,
                within,
            },
            idle: Pool::default(),
            http2: builder.http2_only(true).build(Connector {
                tls: http2,
                take,
                within,
            }),
        }
    }

    /// Sends a request to `host:port`, in the head's HTTP version. Rare steps are boxed, to keep this future small.
    pub async fn send(&self, address: &str, mut head: Parts, body: Attempt) -> Sent {
        if head.version == Version::HTTP_2 {
            return Box::pin(self.send_http2(address, head, body)).await;
        }
        if head.uri.authority().is_some() {
            head.uri = head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        }
        if !head.headers.contains_key(HOST) {
            headers::set(&mut head.headers, HOST, address);
        }
        let mut request = Request::from_parts(head, body);
        loop {
            let (mut connection, is_reused) = match self.idle.take(address) {
                Some(connection) => (connection, true),
                None => (Box::pin(self.connect_http1(address)).await?, false),
            };
            match connection.try_send_request(request).await {
                Ok(response) => {
                    self.idle.put(address, connection);
                    return Ok(response);
                }
                Err(mut error) => match error.take_message() {
                    Some(unsent) if is_reused => request = unsent,
                    Some(_) => return Err(SendError::not_sent(address, &error.into_error())),
                    None => return Err(SendError::broken(address, &error.into_error())),
                },
            }
        }
    }

    async fn connect_http1(&self, address: &str) -> Result<http1::SendRequest<Attempt>, SendError> {
        let stream = tower::Service::call(&mut self.http1.clone(), uri_of(address, "/")?).await;
        let stream = stream.map_err(|error| SendError::not_sent(address, &error))?;
        let handshake = http1::Builder::new().max_buf_size(BUFFER_BYTES_MAX).handshake(stream);
        let (sender, connection) = handshake.await.map_err(|error| SendError::not_sent(address, &error))?;
        tokio::spawn(connection.with_upgrades());
        Ok(sender)
    }

    async fn send_http2(&self, address: &str, mut head: Parts, body: Attempt) -> Sent {
        head.uri = uri_of(address, head.uri.path_and_query().map_or("/", |target| target.as_str()))?;
        head.headers.remove(HOST);
        let response = self.http2.request(Request::from_parts(head, body)).await;
        response.map_err(|error| match error.is_connect() {
            true => SendError::not_sent(address, &error),
            false => SendError::broken(address, &error),
        })
    }
}

fn uri_of(address: &str, target: &str) -> Result<Uri, SendError> {
    let uri = Uri::builder().scheme(Scheme::HTTP).authority(address);
    let uri = uri.path_and_query(target).build();
    uri.map_err(|error| SendError::NotSent(format!("{address} is not an address: {error}")))
}

#[derive(Clone)]
struct Connector {
    tls: Option<TlsClient>,
    take: Take,
    within: Duration,
}

impl tower::Service<Uri> for Connector {
    type Response = Stream<Either<TcpStream, Box<TlsStream<TcpStream>>>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { tls, take, within } = self.clone();
        let connect = async move {
            let socket = take().ok_or_else(|| io::Error::other("the limit of open files is reached"))?;
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
            let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(80))).await?;
            stream.set_nodelay(true)?;
            let Some(TlsClient { connector, name }) = tls else {
                return Ok(socket.carry(Either::Left(stream)));
            };
            let name = name.map_or_else(|| ServerName::try_from(host.to_owned()), Ok);
            let stream = connector.connect(name.map_err(io::Error::other)?, stream).await?;
            Ok(socket.carry(Either::Right(Box::new(stream))))
        };
        Box::pin(async move { timeout(within, connect).await? })
    }
}
