//! The TLS listener. Handshakes run concurrently, each with a timeout.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use raft::env::{BoxStream, ConnInfo, Listen, Transport};

use super::Certificates;
use super::trust::Side;
use crate::config::sections;

/// The purpose of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// For clients and nodes. A client certificate is optional.
    Api,
    /// For nodes. A certificate from the mesh's CA is required. Raft checks the identity and reports any rejection to
    /// the remote node.
    Raft,
}

impl ListenerKind {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Api => "api",
            Self::Raft => "raft",
        }
    }
}

/// Backoff after a failed accept, for example if the machine is out of descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Maximum number of established connections that wait for `accept`.
const READY_MAX: usize = 64;

/// Maximum number of connections that wait for their handshake. The kernel drops further ones, and their clients try
/// again only after a second. Linux limits it to `net.core.somaxconn`.
const BACKLOG: u32 = 4_096;

/// The production [`Listen`]: TCP, then TLS.
///
/// A separate task accepts connections, so a slow handshake blocks no other. An established connection is lost only if
/// the listener is dropped.
#[derive(Debug)]
pub struct TlsListen {
    local: SocketAddr,
    ready: mpsc::Receiver<EstablishedConnection>,
    closed: CancellationToken,
    _accepting: AbortOnDropHandle<()>,
}

struct EstablishedConnection(BoxStream, ConnInfo);

impl std::fmt::Debug for EstablishedConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("EstablishedConnection").field(&self.1).finish()
    }
}

impl TlsListen {
    /// Listens on `address`. Must be called inside a tokio runtime.
    pub fn bind(
        address: SocketAddr,
        door: ListenerKind,
        certificates: Arc<Certificates>,
        tls: &sections::Tls,
    ) -> io::Result<Self> {
        let listener = bind_tcp(address)?;
        let local = listener.local_addr()?;
        let (send, ready) = mpsc::channel(READY_MAX);
        let closed = CancellationToken::new();
        let acceptor = Acceptor {
            listener,
            listener_kind: door,
            certificates,
            permits: Arc::new(Semaphore::new(
                usize::try_from(tls.handshakes_max).unwrap_or(usize::MAX),
            )),
            timeout: Duration::from_millis(tls.handshake_timeout_ms),
            ready: send,
            closed: closed.clone(),
        };
        let task = AbortOnDropHandle::new(tokio::spawn(acceptor.run()));
        Ok(Self {
            local,
            ready,
            closed,
            _accepting: task,
        })
    }
}

fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

impl Listen for TlsListen {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, ConnInfo)>> {
        async move {
            match self.ready.recv().await {
                Some(EstablishedConnection(stream, info)) => Ok((stream, info)),
                None => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the listener has stopped")),
            }
        }
        .boxed()
    }

    fn close(&mut self) {
        self.closed.cancel();
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

/// The task behind a [`TlsListen`].
struct Acceptor {
    listener: TcpListener,
    listener_kind: ListenerKind,
    certificates: Arc<Certificates>,
    permits: Arc<Semaphore>,
    timeout: Duration,
    ready: mpsc::Sender<EstablishedConnection>,
    /// Cancelled when the listener stops accepting connections.
    closed: CancellationToken,
}

impl Acceptor {
    async fn run(self) {
        // Dropping the task aborts all handshakes.
        let mut handshakes = JoinSet::new();
        while let Ok(permit) = self.permits.clone().acquire_owned().await {
            while handshakes.try_join_next().is_some() {}
            let accepted = tokio::select! {
                accepted = self.listener.accept() => accepted,
                () = self.closed.cancelled() => break,
            };
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(door = self.listener_kind.as_str(), %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            let (door, certificates, timeout) = (self.listener_kind, self.certificates.clone(), self.timeout);
            let ready = self.ready.clone();
            handshakes.spawn(async move {
                let result = tokio::time::timeout(timeout, handshake(door, &certificates, stream, peer)).await;
                match result {
                    Ok(Ok(connection)) => {
                        // This fails only if the listener was dropped.
                        let _ = ready.send(connection).await;
                    }
                    Ok(Err(error)) => {
                        tracing::debug!(door = door.as_str(), %peer, %error, "connection refused");
                    }
                    Err(_) => tracing::debug!(door = door.as_str(), %peer, "handshake timed out"),
                }
                // Holding the permit until here also bounds the connections that wait for the queue.
                drop(permit);
            });
        }
        // Release the port before the remaining handshakes finish.
        drop(self.listener);
        while handshakes.join_next().await.is_some() {}
    }
}

async fn handshake(
    kind: ListenerKind,
    certificates: &Certificates,
    stream: TcpStream,
    peer: SocketAddr,
) -> io::Result<EstablishedConnection> {
    stream.set_nodelay(true)?;
    let current = certificates.current();
    let config = match kind {
        ListenerKind::Api => current.api.clone(),
        ListenerKind::Raft => current.raft.clone(),
    };
    let stream = TlsAcceptor::from(config).accept(stream).await?;
    let session = stream.get_ref().1;
    let identity = certificates.register_connection(Side::Accepted, session.peer_certificates(), &current)?;
    let transport = match kind {
        ListenerKind::Raft => Some(Transport::Raft),
        ListenerKind::Api => match session.alpn_protocol() {
            Some(b"h2") => Some(Transport::H2),
            Some(_) => Some(Transport::H1),
            None => None,
        },
    };
    let info = ConnInfo {
        peer,
        identity,
        transport,
        tls: true,
    };
    Ok(EstablishedConnection(Box::new(stream), info))
}
