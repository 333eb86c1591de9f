//! The interface between the SDK and the network: opens byte streams to endpoints.

use std::{fmt, ops::RangeInclusive};

use futures::future::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::Instant,
};

use crate::{Downgrade, Endpoint};

/// A byte stream in both directions.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for T {}

/// A boxed [`ByteStream`] after the TLS handshake, if any. It carries HTTP/2 from its first byte.
pub type BoxStream = Box<dyn ByteStream>;

/// Opens byte streams to endpoints. Production uses [`crate::TlsConnect`]; the simulation has its own.
///
/// The caller applies a timeout, and drops the future when it expires.
pub trait Connect: Send + Sync + 'static {
    /// Looks up the name of `endpoint`, and waits until `deadline` at most. The caller does this before it connects,
    /// outside the connect timeout.
    fn resolve(&self, endpoint: &Endpoint, deadline: Instant) -> BoxFuture<'static, Result<(), ConnectError>> {
        let _ = (endpoint, deadline);
        Box::pin(std::future::ready(Ok(())))
    }

    /// Opens one stream to `endpoint`.
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<'static, Result<BoxStream, ConnectError>>;

    /// Opens an HTTP/3 connection to `endpoint`. Returns `None` if this connector or endpoint has no QUIC; HTTP/2 is
    /// then not a downgrade.
    fn connect_h3(
        &self,
        endpoint: &Endpoint,
    ) -> Option<BoxFuture<'static, Result<api_quic::ClientConnection, QuicError>>> {
        let _ = endpoint;
        None
    }

    /// Returns the period in which the client certificate is valid, in seconds since 1970. Used only in error messages.
    fn certificate_validity(&self) -> Option<RangeInclusive<u64>> {
        None
    }
}

/// The stage at which a connection attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Name resolution or TCP.
    Network,
    /// The TLS handshake: a certificate that is not trusted, or a client certificate that was refused.
    Tls,
    /// HTTP/2's own handshake.
    Http,
    /// UDP, QUIC, or HTTP/3's own handshake.
    Http3,
    /// The attempt timed out.
    Timeout,
}

/// The failure to open a stream.
#[derive(Debug, Clone)]
pub struct ConnectError {
    /// The stage that failed.
    pub stage: Stage,
    /// A one-line description, such as "connection refused".
    pub detail: String,
}

impl ConnectError {
    /// Creates an error for `stage`, with the root cause of `error` as its text.
    pub fn new(stage: Stage, error: &(dyn std::error::Error + 'static)) -> Self {
        Self {
            stage,
            detail: root_cause(error),
        }
    }
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.stage {
            Stage::Network | Stage::Timeout => f.write_str(&self.detail),
            Stage::Tls => write!(f, "TLS: {}", self.detail),
            Stage::Http => write!(f, "HTTP/2: {}", self.detail),
            Stage::Http3 => write!(f, "HTTP/3: {}", self.detail),
        }
    }
}

impl std::error::Error for ConnectError {}

/// The failure to connect over HTTP/3.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{error}")]
pub struct QuicError {
    /// The category of the failure, for metrics.
    pub why: Downgrade,
    /// The error to return if HTTP/3 is the only allowed transport.
    pub error: ConnectError,
}

/// Returns the text of the last error in the chain of causes.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut deepest = error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    let text = deepest.to_string();
    // Drop the error number from "Connection refused (os error 111)".
    match text.find(" (os error ") {
        Some(at) => text[..at].to_lowercase(),
        None => text,
    }
}
