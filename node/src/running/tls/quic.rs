//! The QUIC listener. It uses the same port number, certificates and limits as the TCP listener.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use api_quic::config::{self as settings, Transport};
use api_quic::quinn;
use api_server::ports::QuicListen;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use raft::env::{ConnInfo, Transport as Label};

use super::Certificates;
use super::files::TlsConfigs;
use super::trust::Side;
use crate::config::Config;

/// Maximum number of established connections that wait for `accept`.
const READY_MAX: usize = 64;

/// Receive windows per stream and per connection, in bytes. They equal those of HTTP/2.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
/// Maximum unacknowledged response data per connection, in bytes.
const SEND_WINDOW_BYTES: u64 = 1024 * 1024;
/// Maximum buffered bytes of a connection that is not accepted yet, and of all such connections together.
const INCOMING_BYTES: u64 = 16 * 1024;
const INCOMING_BYTES_TOTAL: u64 = 4 * 1024 * 1024;

/// The production [`QuicListen`].
///
/// A separate task accepts connections, as for TCP. If all handshake permits are taken, a client is refused immediately
/// and falls back to TCP. If many are taken, it must validate its address first (Retry, RFC 9000 §8.1.2), so spoofed
/// addresses cannot exhaust the permits.
#[derive(Debug)]
pub struct QuicListener {
    ready: mpsc::Receiver<EstablishedConnection>,
    endpoint: quinn::Endpoint,
    closed: CancellationToken,
    _accepting: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct EstablishedConnection(quinn::Connection, ConnInfo);

impl QuicListener {
    /// Listens on `address`. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn bind(address: SocketAddr, certificates: Arc<Certificates>, config: &Config) -> io::Result<Self> {
        let api = &config.api;
        let transport = Transport {
            requests_max: u32::try_from(config.limits.streams_per_connection_max).unwrap_or(u32::MAX),
            stream_window_bytes: STREAM_WINDOW_BYTES,
            connection_window_bytes: CONNECTION_WINDOW_BYTES,
            send_window_bytes: SEND_WINDOW_BYTES,
            silence_max: Duration::from_millis(api.ping_interval_ms + api.ping_timeout_ms),
            ping_interval: Some(Duration::from_millis(api.ping_interval_ms)),
        };
        let permits = usize::try_from(config.tls.handshakes_max).unwrap_or(usize::MAX);
        let closed = CancellationToken::new();
        let acceptor = Acceptor {
            certificates,
            transport,
            permits: Arc::new(Semaphore::new(permits)),
            unvalidated_max: usize::try_from(config.limits.quic_handshakes_unproved_max).unwrap_or(usize::MAX),
            permits_max: permits,
            timeout: Duration::from_millis(config.tls.handshake_timeout_ms),
            closed: closed.clone(),
        };
        let current = acceptor.certificates.current();
        let socket = UdpSocket::bind(address)?;
        let endpoint = settings::server_endpoint(socket, acceptor.settings(&current)?, current.endpoint.clone())?;
        let (send, ready) = mpsc::channel(READY_MAX);
        let task = tokio::spawn(acceptor.run(endpoint.clone(), send));
        Ok(Self {
            ready,
            endpoint,
            closed,
            _accepting: AbortOnDropHandle::new(task),
        })
    }
}

impl QuicListen for QuicListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(quinn::Connection, ConnInfo)>> {
        async move {
            match self.ready.recv().await {
                Some(EstablishedConnection(connection, info)) => Ok((connection, info)),
                None => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the listener has stopped")),
            }
        }
        .boxed()
    }

    fn close(&mut self) {
        // Open connections continue, and new ones are refused.
        self.endpoint.set_server_config(None);
        self.closed.cancel();
    }
}

impl Drop for QuicListener {
    fn drop(&mut self) {
        self.close();
    }
}

/// The task behind a [`QuicListener`].
struct Acceptor {
    certificates: Arc<Certificates>,
    transport: Transport,
    /// One permit per handshake.
    permits: Arc<Semaphore>,
    permits_max: usize,
    /// Number of taken permits above which addresses must be validated.
    unvalidated_max: usize,
    timeout: Duration,
    /// Cancelled when the listener stops accepting connections.
    closed: CancellationToken,
}

impl Acceptor {
    /// Returns the settings for a connection that uses these certificates.
    fn settings(&self, current: &TlsConfigs) -> io::Result<quinn::ServerConfig> {
        let mut settings = settings::server(current.quic.clone(), &self.transport).map_err(io::Error::other)?;
        settings
            .max_incoming(self.permits_max)
            .incoming_buffer_size(INCOMING_BYTES)
            .incoming_buffer_size_total(INCOMING_BYTES_TOTAL);
        Ok(settings)
    }

    async fn run(self, endpoint: quinn::Endpoint, ready: mpsc::Sender<EstablishedConnection>) {
        // Dropping the task aborts all handshakes.
        let mut handshakes = JoinSet::new();
        while let Some(Some(incoming)) = self.closed.run_until_cancelled(endpoint.accept()).await {
            while handshakes.try_join_next().is_some() {}
            let Ok(permit) = self.permits.clone().try_acquire_owned() else {
                incoming.refuse();
                continue;
            };
            let taken = self.permits_max - self.permits.available_permits();
            if taken > self.unvalidated_max && !incoming.remote_address_validated() {
                // This fails if the client sent an invalid token, which another Retry would not fix.
                if let Err(error) = incoming.retry() {
                    error.into_incoming().refuse();
                }
                continue;
            }
            handshakes.spawn(self.run_handshake(incoming, permit, ready.clone()));
        }
        while handshakes.join_next().await.is_some() {}
    }

    /// Runs one handshake with a timeout.
    fn run_handshake(
        &self,
        incoming: quinn::Incoming,
        permit: OwnedSemaphorePermit,
        ready: mpsc::Sender<EstablishedConnection>,
    ) -> impl Future<Output = ()> + use<> {
        let (certificates, current, timeout) = (self.certificates.clone(), self.certificates.current(), self.timeout);
        let settings = self.settings(&current);
        let peer = incoming.remote_address();
        async move {
            let handshaking = async { handshake(&certificates, &current, incoming, Arc::new(settings?)).await };
            match tokio::time::timeout(timeout, handshaking).await {
                Ok(Ok(connection)) => {
                    // This fails only if the listener was dropped.
                    let _ = ready.send(connection).await;
                }
                Ok(Err(error)) => tracing::debug!(door = "quic", %peer, %error, "connection refused"),
                Err(_) => tracing::debug!(door = "quic", %peer, "handshake timed out"),
            }
            // Holding the permit until here also bounds the connections that wait for the queue.
            drop(permit);
        }
    }
}

async fn handshake(
    certificates: &Certificates,
    current: &Arc<TlsConfigs>,
    incoming: quinn::Incoming,
    settings: Arc<quinn::ServerConfig>,
) -> io::Result<EstablishedConnection> {
    // The handshake validates this address. An address after a migration may not be validated yet.
    let peer = incoming.remote_address();
    let connection = incoming.accept_with(settings)?.await?;
    let chain = api_quic::peer_certificates(&connection);
    let identity = certificates
        .register_connection(Side::Accepted, Some(&chain), current)
        .inspect_err(|_| connection.close(quinn::VarInt::from_u32(0x10c), b"no identity"))?;
    let info = ConnInfo {
        peer,
        identity,
        transport: Some(Label::H3),
        tls: true,
    };
    Ok(EstablishedConnection(connection, info))
}
