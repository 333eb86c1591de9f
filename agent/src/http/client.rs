//! Pooled connections to the service and to other agents.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::{Request, Response, Uri, Version, header::HOST, request::Parts, uri::Scheme};
use hyper::{
    body::Incoming,
    rt::{Read, ReadBufCursor, Write},
};
use hyper_util::{
    client::legacy::{
        Client as Pool,
        connect::{Connected, Connection},
    },
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use rustls_pki_types::ServerName;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::{
    replay::Attempt,
    root_cause,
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
    pub fn plain() -> Self {
        Self::with(None, None)
    }

    /// Returns a client that uses TLS if the options name an authority.
    pub fn new(tls: &TlsOptions) -> api_client::Result<Self> {
        Ok(Self::with(tls.client("http/1.1")?, tls.client("h2")?))
    }

    fn with(http1: Option<TlsClient>, http2: Option<TlsClient>) -> Self {
        let mut builder = Pool::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .http1_max_buf_size(BUFFER_BYTES_MAX);
        Self {
            http1: builder.build(Connector(http1)),
            http2: builder.http2_only(true).build(Connector(http2)),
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
struct Connector(Option<TlsClient>);

impl tower::Service<Uri> for Connector {
    type Response = Stream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Stream>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let tls = self.0.clone();
        let connect = async move {
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
            let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(80))).await?;
            stream.set_nodelay(true)?;
            let Some(TlsClient { connector, name }) = tls else {
                return Ok(Stream(TokioIo::new(Either::Left(stream))));
            };
            let name = name.map_or_else(|| ServerName::try_from(host.to_owned()), Ok);
            let stream = connector.connect(name.map_err(io::Error::other)?, stream).await?;
            Ok(Stream(TokioIo::new(Either::Right(Box::new(stream)))))
        };
        Box::pin(async { timeout(CONNECT_TIMEOUT, connect).await? })
    }
}

/// A connection with or without TLS, in the form that the pool needs.
struct Stream(TokioIo<Either<TcpStream, Box<TlsStream<TcpStream>>>>);

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl Write for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
