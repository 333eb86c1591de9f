//! Pooled connections to the service and to other agents.

use std::{
    io,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::{Request, Response, Uri, Version, header::HOST, request::Parts, uri::Scheme};
use hyper::body::Incoming;
use hyper_util::{
    client::legacy::Client as Pool,
    rt::{TokioExecutor, TokioTimer},
};
use rustls_pki_types::ServerName;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::{
    replay::Attempt,
    root_cause,
    sockets::{Socket, Stream, Take},
    tls::{TlsClient, TlsOptions},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Below the keep-alive time of common servers. A request that meets a closing connection cannot be repeated.
const IDLE_MAX: Duration = Duration::from_secs(1);
/// The read buffer of an HTTP/1.1 connection, which also limits a response's headers.
const BUFFER_BYTES_MAX: usize = 128 * 1024;

/// The reason why a request got no response.
pub(crate) enum SendError {
    /// It has provably not reached the server.
    NotSent(String),
    /// It may have had an effect.
    Broken(String),
}

#[derive(Clone)]
pub(crate) struct Client {
    http1: Pool<Connector, Attempt>,
    http2: Pool<Connector, Attempt>,
}

impl Client {
    /// Returns a client for the agent's own requests. They work even if clients have used up all sockets.
    pub fn own() -> Self {
        Self::with(None, None, Socket::own)
    }

    pub fn plain() -> Self {
        Self::with(None, None, Socket::outgoing)
    }

    /// Returns a client that uses TLS if the options name an authority.
    pub fn new(tls: &TlsOptions) -> api_client::Result<Self> {
        Ok(Self::with(tls.client("http/1.1")?, tls.client("h2")?, Socket::outgoing))
    }

    fn with(http1: Option<TlsClient>, http2: Option<TlsClient>, take: Take) -> Self {
        let mut builder = Pool::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .http1_max_buf_size(BUFFER_BYTES_MAX);
        Self {
            http1: builder.build(Connector { tls: http1, take }),
            http2: builder.http2_only(true).build(Connector { tls: http2, take }),
        }
    }

    /// Sends a request to `host:port`, in the head's HTTP version.
    pub async fn send(&self, authority: &str, mut head: Parts, body: Attempt) -> Result<Response<Incoming>, SendError> {
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(authority);
        let uri = uri.path_and_query(target).build();
        head.uri = uri.map_err(|error| SendError::NotSent(format!("{authority} is not an address: {error}")))?;
        let pool = match head.version {
            Version::HTTP_2 => {
                head.headers.remove(HOST);
                &self.http2
            }
            _ => &self.http1,
        };
        let response = pool.request(Request::from_parts(head, body)).await;
        response.map_err(|error| match error.is_connect() {
            true => SendError::NotSent(format!("cannot connect to {authority}: {}", root_cause(&error))),
            false => SendError::Broken(format!("no response from {authority}: {}", root_cause(&error))),
        })
    }
}

#[derive(Clone)]
struct Connector {
    tls: Option<TlsClient>,
    take: Take,
}

impl tower::Service<Uri> for Connector {
    type Response = Stream<Either<TcpStream, Box<TlsStream<TcpStream>>>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { tls, take } = self.clone();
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
        Box::pin(async { timeout(CONNECT_TIMEOUT, connect).await? })
    }
}
