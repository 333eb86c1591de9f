//! Dials a server, and reports why a connection failed or ended.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::Arc,
    time::Instant,
};

use h3::error::Code;
use quinn::{
    AsyncTimer, AsyncUdpSocket, ConnectionError, Endpoint, EndpointConfig, Runtime, TokioRuntime, TransportErrorCode,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    Client, Error,
    error::varint,
    socket::{ConnectedSocket, SocketError},
};

/// Base of QUIC's codes for TLS alerts (RFC 9001 §4.8). The alert number is added to it.
const CRYPTO: u64 = 0x100;

/// The reason why a connection could not be established.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The UDP port is closed, or the server accepts no more connections.
    #[error("connection refused")]
    Refused,
    /// There is no route to the address, or no socket could be opened.
    #[error("{0}")]
    Unreachable(String),
    /// One side does not trust the other.
    #[error("{0}")]
    Tls(String),
    /// The handshake failed for another reason.
    #[error("{0}")]
    Handshake(String),
    /// The handshake timed out.
    #[error("no answer")]
    Silent,
}

/// An established connection, which can report why it ended.
#[derive(Clone)]
pub struct ClientConnection {
    client: Client,
    socket_errors: watch::Receiver<Option<SocketError>>,
}

/// Alias of [`ClientConnection`]. Implementations of the SDK's `Connect::connect_h3` use this name, so it must stay.
pub type Dialled = ClientConnection;

/// The reason why a connection ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The port is now closed: the server process has exited.
    #[error("the server is gone: connection refused")]
    Gone,
    /// The idle timeout expired. The server is down, or UDP is now blocked.
    #[error("the server stopped responding")]
    Silent,
    /// The server rejected the client certificate, or required one.
    #[error("received fatal alert: {0}")]
    Alert(String),
    /// The server closed the connection, or either side aborted it.
    #[error("{0}")]
    Closed(String),
}

/// Tokio, with a token that ends all tasks of one endpoint.
#[derive(Debug, Default)]
struct AbortableRuntime(CancellationToken);

impl Runtime for AbortableRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        tokio::spawn(self.0.clone().run_until_cancelled_owned(task));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// Connects to `server`, verifies it as `name`, and starts HTTP/3. The caller sets the timeout by dropping the future.
/// Must be called inside a tokio runtime.
///
/// The connection has its own socket, so that an ICMP error reveals a dead server on the next datagram. The pings of
/// `config` ensure that one is sent.
///
/// # Errors
/// The connection could not be established.
pub async fn dial(server: SocketAddr, name: &str, config: quinn::ClientConfig) -> Result<ClientConnection, DialError> {
    let unreachable = |error: io::Error| DialError::Unreachable(error.to_string());
    let (socket, socket_errors) = ConnectedSocket::new(server).map_err(unreachable)?;
    let (socket, runtime) = (Arc::new(socket), Arc::new(AbortableRuntime::default()));
    let endpoint = Endpoint::new_with_abstract_socket(EndpointConfig::default(), None, socket.clone(), runtime.clone())
        .map_err(unreachable)?;
    let connecting = endpoint
        .connect_with(config, server, name)
        .map_err(|error| DialError::Handshake(error.to_string()))?;
    let mut watcher = socket_errors.clone();
    let first_error = async { watcher.wait_for(Option::is_some).await.ok().and_then(|error| *error) };
    let connection = tokio::select! {
        connection = connecting => connection.map_err(|error| to_dial_error(&error))?,
        error = first_error => {
            // No server would hear the close. Draining would keep the endpoint's buffer of 3 MB for 3 s after each attempt.
            runtime.0.cancel();
            return Err(match error {
                Some(SocketError::Refused) => DialError::Refused,
                Some(SocketError::Unreachable) | None => DialError::Unreachable("no route to that address".to_owned()),
            });
        }
        () = socket.collect_errors() => return Err(DialError::Silent),
    };
    // Ends with the connection.
    tokio::spawn(close_if_refused(connection.clone(), socket, watcher));
    let started = Client::new(connection.clone()).await;
    let client = started.map_err(|error| match connection.close_reason() {
        Some(why) => to_dial_error(&why),
        None => DialError::Handshake(error.to_string()),
    })?;
    Ok(ClientConnection { client, socket_errors })
}

/// Closes a connection whose server has exited. A temporarily missing route does not close it.
async fn close_if_refused(
    connection: quinn::Connection,
    socket: Arc<ConnectedSocket>,
    mut socket_errors: watch::Receiver<Option<SocketError>>,
) {
    // Releases the watch borrow before closing the connection. A sender holds the connection's lock while it writes to
    // this watch, which would deadlock.
    let gone = async {
        socket_errors
            .wait_for(|error| *error == Some(SocketError::Refused))
            .await
            .is_ok()
    };
    tokio::select! {
        _ = connection.closed() => {}
        () = socket.collect_errors() => {}
        true = gone => connection.close(varint(Code::H3_NO_ERROR.value()), b""),
    }
}

/// Returns the TLS alert that a code represents, if any.
fn alert(code: TransportErrorCode) -> Option<String> {
    let alert = u8::try_from(u64::from(code).checked_sub(CRYPTO)?).ok()?;
    Some(format!("{:?}", rustls::AlertDescription::from(alert)))
}

fn to_dial_error(error: &ConnectionError) -> DialError {
    match error {
        ConnectionError::ConnectionClosed(close) if close.error_code == TransportErrorCode::CONNECTION_REFUSED => {
            DialError::Refused
        }
        ConnectionError::ConnectionClosed(close) => match alert(close.error_code) {
            Some(alert) => DialError::Tls(format!("received fatal alert: {alert}")),
            None => DialError::Handshake(error.to_string()),
        },
        ConnectionError::TransportError(failed) if alert(failed.code).is_some() => {
            DialError::Tls(failed.reason.clone())
        }
        ConnectionError::TimedOut => DialError::Silent,
        ConnectionError::TransportError(_)
        | ConnectionError::ApplicationClosed(_)
        | ConnectionError::VersionMismatch
        | ConnectionError::Reset
        | ConnectionError::LocallyClosed
        | ConnectionError::CidsExhausted => DialError::Handshake(error.to_string()),
    }
}

impl ClientConnection {
    /// Returns the client for sending requests.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the number of datagrams received so far. A reachable server sends at least one per ping.
    #[must_use]
    pub fn datagrams_received(&self) -> u64 {
        self.client.connection().stats().udp_rx.datagrams
    }

    /// Returns the reason if the connection has ended.
    #[must_use]
    pub fn ended(&self) -> Option<CloseReason> {
        let why = self.client.connection().close_reason()?;
        Some(match &why {
            ConnectionError::LocallyClosed if *self.socket_errors.borrow() == Some(SocketError::Refused) => {
                CloseReason::Gone
            }
            ConnectionError::TimedOut => CloseReason::Silent,
            ConnectionError::ConnectionClosed(close) => match alert(close.error_code) {
                Some(alert) => CloseReason::Alert(alert),
                None => CloseReason::Closed(why.to_string()),
            },
            ConnectionError::Reset => CloseReason::Gone,
            ConnectionError::ApplicationClosed(_) => CloseReason::Closed("the server closed the connection".to_owned()),
            ConnectionError::LocallyClosed
            | ConnectionError::TransportError(_)
            | ConnectionError::VersionMismatch
            | ConnectionError::CidsExhausted => CloseReason::Closed(why.to_string()),
        })
    }
}

impl Error {
    /// Returns true if the server did not process the request, so that it is safe to retry anywhere (RFC 9114 §4.1.1,
    /// §5.2).
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        match self {
            Self::Closing => true,
            Self::Stream(code) => *code == Code::H3_REQUEST_REJECTED.value(),
            Self::Config(_) | Self::Connection(_) | Self::HeaderTooBig(..) | Self::Length { .. } | Self::Other(_) => {
                false
            }
        }
    }
}
