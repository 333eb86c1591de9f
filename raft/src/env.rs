//! The environment a node runs in: clock, outgoing and incoming connections.
//!
//! Production implements these traits with the operating system and TLS. The simulation uses its own network and clock.
//! This crate opens sockets and reads the time only through them.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use statemachine::NodeId;
use statemachine::cluster::MemberKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::Instant;

/// A node's monotonic and wall clocks.
pub trait Clock: Send + Sync + 'static {
    /// Returns the time since a fixed instant before this process started. Never decreases, and ignores wall clock
    /// changes.
    fn monotonic(&self) -> Duration;

    /// Returns the machine's time in milliseconds since 1970-01-01 UTC. May jump in either direction.
    fn wall_ms(&self) -> u64;

    /// Returns the total time for which this process was ready, but its machine did not let it run. `None` if work takes
    /// no time, as in a simulation: every late timer then shows such a pause.
    fn paused_time(&self) -> Option<Duration> {
        None
    }
}

/// A connected, ordered, reliable stream of bytes.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + ?Sized> ByteStream for T {}

/// Any [`ByteStream`], boxed.
pub type BoxStream = Box<dyn ByteStream>;

/// The authenticated identity of a connection's remote end.
///
/// A certificate is verified only in the handshake, and a connection may outlive it. Callers must check
/// [`has_expired`](Self::has_expired) and [`IdentityStatus::is_revoked`] on each use.
#[derive(Clone, Debug)]
pub struct PeerIdentity {
    /// The SPIFFE id from the certificate's subject alternative names, for example
    /// `spiffe://mesh-7/cluster/us-east/node/2`.
    pub uri: String,
    /// The leaf certificate, DER. Empty in the simulation.
    pub certificate: Bytes,
    /// The intermediate certificates presented with it, DER.
    pub intermediates: Vec<Bytes>,
    /// The certificate's issue time, in seconds since 1970. `None` if there is no certificate (simulation).
    pub issued_s: Option<u64>,
    /// The certificate's expiry, in seconds since 1970. `None` if there is no certificate (simulation).
    pub not_after_s: Option<u64>,
    /// The certificate's key and the start of its validity. `None` if there is no certificate (simulation).
    pub key: Option<MemberKey>,
    /// Signals if the certificate's authority is no longer trusted.
    pub status: IdentityStatus,
}

impl PeerIdentity {
    /// Creates an identity without a certificate, for simulated networks. It never expires and cannot be revoked.
    pub fn without_certificate(uri: impl Into<String>) -> Self {
        Self {
            uri: uri.into(),
            certificate: Bytes::new(),
            intermediates: Vec::new(),
            issued_s: None,
            not_after_s: None,
            key: None,
            status: IdentityStatus::default(),
        }
    }

    /// Returns true if the certificate has expired at `now_s`, in seconds since 1970. It is valid through its last
    /// second.
    pub fn has_expired(&self, now_s: u64) -> bool {
        self.not_after_s.is_some_and(|end| end < now_s)
    }
}

/// Revocation state of an authenticated identity. The default cannot be revoked.
#[derive(Clone, Debug, Default)]
pub struct IdentityStatus(Option<watch::Receiver<bool>>);

impl IdentityStatus {
    /// Returns a revocable status, and the handle that revokes it.
    pub fn revocable() -> (IdentityRevoker, Self) {
        let (sender, receiver) = watch::channel(false);
        (IdentityRevoker(sender), Self(Some(receiver)))
    }

    /// Returns true if the identity was revoked.
    pub fn is_revoked(&self) -> bool {
        self.0.as_ref().is_some_and(|withdrawn| *withdrawn.borrow())
    }

    /// Resolves when the identity is revoked. Never resolves if it is not revocable.
    pub async fn revoked(&self) {
        if let Some(mut withdrawn) = self.0.clone()
            && withdrawn.wait_for(|withdrawn| *withdrawn).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

/// Revokes an [`IdentityStatus`].
#[derive(Debug)]
pub struct IdentityRevoker(watch::Sender<bool>);

impl IdentityRevoker {
    /// Revokes the identity.
    pub fn revoke(&self) {
        self.0.send_replace(true);
    }

    /// Returns true if the status was dropped, because its connection has closed.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

/// The label of the protocol negotiated on a connection, as it appears in logs and metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord)]
pub enum Transport {
    /// HTTP/3 over QUIC.
    H3,
    /// HTTP/2.
    H2,
    /// HTTP/1.1.
    H1,
    /// The node-to-node protocol of this crate.
    Raft,
}

impl Transport {
    /// `h3`, `h2`, `h1` or `raft`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::H3 => "h3",
            Self::H2 => "h2",
            Self::H1 => "h1",
            Self::Raft => "raft",
        }
    }
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Properties of an established connection.
#[derive(Clone, Debug)]
pub struct ConnInfo {
    /// Address of the other side.
    pub peer: SocketAddr,
    /// The remote end's identity. `None` if it presented no certificate.
    pub identity: Option<PeerIdentity>,
    /// The negotiated protocol. `None` if no ALPN was offered, so that the first request decides.
    pub transport: Option<Transport>,
    /// True if the connection is encrypted.
    pub tls: bool,
}

/// The purpose of an outgoing connection. Production selects certificates, ALPN and port by it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Purpose {
    /// The node-to-node protocol of this crate.
    Raft,
    /// Another node's API port (requests forwarded to the leader).
    Api,
    /// The API port of a node of any cluster of this mesh, or of its witness. The caller checks [`ConnInfo::identity`].
    Link,
}

/// The destination of an outgoing connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target {
    /// The expected node. The dialler must reject any other identity. `None` if unknown (first contact through a bare
    /// address).
    pub node: Option<NodeId>,
    /// `host:port`.
    pub address: String,
    /// The purpose of the connection.
    pub purpose: Purpose,
}

/// The time that a caller who retries anyway waits for [`Dial::resolve`]. It is short, so that DNS is reported as the cause.
pub const LOOKUP_WAIT: Duration = Duration::from_millis(500);

/// Opens connections.
pub trait Dial: Send + Sync + 'static {
    /// Looks up the name in `address`, and waits until `deadline` at most. Call it before [`Dial::dial`], outside the
    /// connect timeout. The lookup continues after the deadline, and a later call gets its result.
    fn resolve<'a>(&'a self, address: &'a str, deadline: Instant) -> BoxFuture<'a, io::Result<()>> {
        let _ = (address, deadline);
        Box::pin(std::future::ready(Ok(())))
    }

    /// Connects and completes the handshake, if any. The caller sets the deadline. Dropping the future cancels the
    /// attempt.
    fn dial<'a>(&'a self, to: &'a Target) -> BoxFuture<'a, io::Result<(BoxStream, ConnInfo)>>;
}

/// Accepts connections.
pub trait Listen: Send + 'static {
    /// Returns the next connection whose handshake is complete. Errors concern one connection or a temporary lack of
    /// resources: the caller logs them, pauses and accepts again. Cancel-safe: dropping the future loses no connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, ConnInfo)>>;

    /// Stops accepting connections. Those in a handshake are still returned. After that, `accept` fails.
    fn close(&mut self);

    /// Returns the bound address, with the actual port.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}
