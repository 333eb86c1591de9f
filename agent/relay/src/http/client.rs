//! Pooled connections to the service and to other agents.

use std::{error::Error, io, sync::Arc, time::Duration};

use bytes::Bytes;
use h2::Reason;
use http::{
    HeaderValue, Request, Response, StatusCode, Uri, Version,
    header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING},
    request::Parts,
    uri::{Authority, PathAndQuery, Scheme},
};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Either as EitherBody, Limited};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::{
    contact::{Contact, Contacts},
    empty_data::EmptyData,
    framing, headers,
    http2::{self, Connections, Download, Seat},
    pool::Pool,
    replay::Attempt,
    root_cause,
    sockets::{Socket, Stream, Take, keep_alive},
    tls::{TlsClient, TlsOptions},
};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The calls on one HTTP/2 connection, if its server allows as many.
const SHARED_CALLS_MAX: usize = 100;
/// The read buffer of an HTTP/1.1 connection, which also limits a response's headers.
const BUFFER_BYTES_MAX: usize = 128 * 1024;

/// The reason why a request got no response.
pub enum SendError {
    /// It has provably not reached the server.
    NotSent(String),
    /// It may have had an effect.
    Broken(String),
    /// The server has reset its HTTP/2 stream.
    Reset(Reason),
}

impl SendError {
    /// Returns the reason, as a sentence.
    pub fn why(self) -> String {
        match self {
            Self::NotSent(why) | Self::Broken(why) => why,
            Self::Reset(reason) => format!("the call was reset: {reason}"),
        }
    }

    fn not_sent(address: &str, error: &(dyn Error + 'static)) -> Self {
        Self::NotSent(format!("cannot connect to {address}: {}", root_cause(error)))
    }

    fn broken(address: &str, error: &(dyn Error + 'static)) -> Self {
        Self::Broken(format!("no response from {address}: {}", root_cause(error)))
    }
}

type Sent = Result<Response<EitherBody<Incoming, Download>>, SendError>;
type Transport = Stream<Either<TcpStream, Either<Box<TlsStream<TcpStream>>, Box<dyn Connection>>>>;

/// A connection to a server.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Wraps each new connection, for example to delay the server's output until its changes are stored.
pub type Filter = Box<dyn Fn(TcpStream) -> Box<dyn Connection> + Send + Sync>;

/// A pool of connections.
pub struct Client {
    tls: Option<TlsClient>,
    filter: Option<Filter>,
    take: Take,
    connect_timeout: Duration,
    /// True if the servers are peers, which send nothing beyond a response's end.
    is_for_peers: bool,
    contacts: Contacts,
    idle: Arc<Pool<http1::SendRequest<Attempt>>>,
    /// For the HTTP/2 calls whose request is complete.
    shared: Connections,
    /// For all others. An upload that the server does not read would use up the window of a shared connection.
    single: Connections,
}

impl Client {
    /// Returns a client for the agent's own requests. They work even if clients have used up all sockets.
    /// The caller limits their time: a full listen queue shows a busy service, and not a failed one.
    pub fn own() -> Self {
        Self {
            take: Socket::own,
            connect_timeout: Duration::MAX,
            ..Self::plain()
        }
    }

    /// Returns a client for an operator's requests to agents, which may be far away. The caller limits their time.
    pub(crate) fn for_operator(tls: &TlsOptions) -> api_client::Result<Self> {
        Ok(Self {
            tls: tls.client()?,
            is_for_peers: true,
            ..Self::own()
        })
    }

    fn plain() -> Self {
        Self {
            tls: None,
            filter: None,
            take: Socket::outgoing,
            connect_timeout: CONNECT_TIMEOUT,
            is_for_peers: false,
            contacts: Contacts::default(),
            idle: Pool::new(),
            shared: Connections::new(SHARED_CALLS_MAX),
            single: Connections::new(1),
        }
    }

    /// Returns a client for the requests to a process.
    pub fn behind(filter: Option<Filter>) -> Self {
        Self {
            filter,
            ..Self::plain()
        }
    }

    /// Returns a client for peers. It uses TLS if the options name an authority.
    pub fn new(tls: &TlsOptions) -> api_client::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            tls: tls.client()?,
            is_for_peers: true,
            ..Self::plain()
        }))
    }

    /// Returns the contact that the open connections to an address belong to.
    pub(crate) fn contact_with(&self, address: &str) -> Contact {
        self.contacts.with(address)
    }

    /// Sends a request to `host:port`, in the head's HTTP version. Rare steps are boxed, to keep this future small.
    pub(crate) async fn send(&self, address: &str, mut head: Parts, body: Attempt) -> Sent {
        if head.version == Version::HTTP_2 {
            return Box::pin(self.send_http2(address, head, body)).await;
        }
        if head.uri.authority().is_some() {
            head.uri = head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        }
        if !head.headers.contains_key(HOST) {
            headers::set(&mut head.headers, HOST, address);
        }
        // hyper would drop such a body of a GET.
        if body.size_hint().exact().is_none() && !head.headers.contains_key(CONTENT_LENGTH) {
            head.headers
                .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        let may_upgrade = headers::is_websocket(&head.headers);
        let mut request = Request::from_parts(head, body);
        loop {
            let (mut connection, is_reused) = match self.idle.take(address) {
                Some(connection) => (connection, true),
                None => (Box::pin(self.connect_http1(address)).await?, false),
            };
            match connection.try_send_request(request).await {
                Ok(response) => return self.accept(address, connection, response, may_upgrade),
                Err(mut error) => match error.take_message() {
                    Some(unsent) if is_reused => request = unsent,
                    Some(_) => return Err(SendError::not_sent(address, &error.into_error())),
                    None => return Err(SendError::broken(address, &error.into_error())),
                },
            }
        }
    }

    /// Sends a request of the agent's own, and reads its response. A body of more than `bytes_max` counts as empty.
    pub async fn fetch(
        &self,
        address: &str,
        request: Request<Attempt>,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, SendError> {
        let (head, body) = request.into_parts();
        let (head, body) = self.send(address, head, body).await?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        Ok(Response::from_parts(head, body))
    }

    /// Checks the framing of an HTTP/1.1 response, and keeps its connection if the next response can be trusted.
    fn accept(
        &self,
        address: &str,
        connection: http1::SendRequest<Attempt>,
        mut response: Response<Incoming>,
        may_upgrade: bool,
    ) -> Sent {
        let invalid = |why| SendError::Broken(format!("cannot pass on the response of {address}: {why}"));
        let is_upgraded = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if is_upgraded && !may_upgrade {
            return Err(invalid("it switches protocols, and the request has not asked for that"));
        }

        let is_reusable = !is_upgraded && (self.is_for_peers || !framing::may_have_surplus(&response));
        framing::settle_response(&mut response).map_err(invalid)?;
        if is_reusable {
            self.idle.put_when_ready(address, connection);
        }
        Ok(response.map(EitherBody::Left))
    }

    async fn connect_http1(&self, address: &str) -> Result<http1::SendRequest<Attempt>, SendError> {
        let stream = TokioIo::new(self.connect(address, "http/1.1").await?);
        let handshake = http1::Builder::new().max_buf_size(BUFFER_BYTES_MAX).handshake(stream);
        let (sender, connection) = handshake.await.map_err(|error| SendError::not_sent(address, &error))?;
        self.contacts.spawn_connection(address, connection.with_upgrades());
        Ok(sender)
    }

    async fn send_http2(&self, address: &str, mut head: Parts, body: Attempt) -> Sent {
        let host = head
            .headers
            .remove(HOST)
            .and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let mut uri = std::mem::take(&mut head.uri).into_parts();
        (uri.scheme, uri.authority) = (Some(Scheme::HTTP), host.or_else(|| address.parse().ok()));
        uri.path_and_query.get_or_insert(PathAndQuery::from_static("/"));
        head.uri = Uri::from_parts(uri).map_err(|error| SendError::not_sent(address, &error))?;
        let connections = if body.is_whole() { &self.shared } else { &self.single };
        let seat = match connections.find(address) {
            Some(seat) => seat,
            None => Box::pin(self.connect_http2(address, connections)).await?,
        };
        match seat.send(head, body).await {
            Ok(response) => Ok(response.map(EitherBody::Right)),
            Err(error) if http2::is_unprocessed(&error) => Err(SendError::not_sent(address, &error)),
            Err(error) => {
                Err(http2::reset_of(&error).map_or_else(|| SendError::broken(address, &error), SendError::Reset))
            }
        }
    }

    async fn connect_http2(&self, address: &str, connections: &Connections) -> Result<Seat, SendError> {
        let stream = self.connect(address, "h2").await?;
        let seat = connections.open(address, stream, &self.contacts).await;
        seat.map_err(|error| SendError::not_sent(address, &error))
    }

    /// Opens a connection for one protocol, by its ALPN name.
    async fn connect(&self, address: &str, protocol: &str) -> Result<Transport, SendError> {
        let connect = async {
            let socket = (self.take)().ok_or_else(|| io::Error::other("the limit of open files is reached"))?;
            let authority: Authority = address.parse().map_err(io::Error::other)?;
            let host = authority.host().trim_matches(['[', ']']);
            let stream = TcpStream::connect((host, authority.port_u16().unwrap_or(80))).await?;
            stream.set_nodelay(true)?;
            keep_alive(&stream);
            let stream = if let Some(filter) = &self.filter {
                Either::Right(Either::Right(filter(stream)))
            } else if let Some(tls) = &self.tls {
                let secured = Box::pin(tls.connect(host, protocol, stream)).await?;
                Either::Right(Either::Left(Box::new(secured)))
            } else {
                Either::Left(stream)
            };

            let empty_data = match protocol {
                "h2" => EmptyData::FROM_HTTP2_SERVER,
                _ => EmptyData::IN_HTTP1,
            };
            io::Result::Ok(socket.carry(stream, empty_data))
        };
        let connected = async { timeout(self.connect_timeout, connect).await? }.await;
        connected.map_err(|error| SendError::not_sent(address, &error))
    }
}
