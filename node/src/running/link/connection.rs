//! One connection of the link, over HTTP/2 or HTTP/3.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use proto::link::{BODY_BYTES_MAX, Envelope, PATH};
use raft::env::{Clock, Dial, PeerIdentity, Purpose, Target, Transport};
use replication::{ExpectedIdentity, LinkError};
use statemachine::MeshId;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::{Options, QuicDial, check_certificate};
use crate::certs::identity::Identity;
use crate::config::address::host_and_port;

/// Idle time after which a keep-alive ping is sent.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for a ping. A dead connection must be replaced before the mesh lease runs out.
const PING_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Receive window. It allows 80 MiB/s at a round trip of 100 ms.
const WINDOW_BYTES: u32 = 8 << 20;
/// Maximum length of an error message from the remote side.
const REASON_CHARS_MAX: usize = 500;

/// Opens connections, and sends calls on them.
pub struct Connector {
    pub mesh: MeshId,
    pub dial: Arc<dyn Dial>,
    pub clock: Arc<dyn Clock>,
    pub options: Options,
}

/// An authenticated connection. Dropping it closes it.
pub(super) struct Connection {
    address: String,
    peer: SocketAddr,
    identity: PeerIdentity,
    sender: Sender,
    /// Cancelled once the connection must not take new calls.
    pub retired: CancellationToken,
    _driver: AbortOnDropHandle<()>,
}

enum Sender {
    H2(SendRequest<Full<Bytes>>),
    H3(api_quic::Client),
}

impl Connector {
    /// Connects over HTTP/2.
    pub(super) async fn connect(&self, address: &str) -> Result<Connection, LinkError> {
        let target = Target {
            node: None,
            address: address.to_owned(),
            purpose: Purpose::Link,
        };
        let (stream, info) = self
            .dial
            .dial(&target)
            .await
            .map_err(|error| dial_error(address, &error))?;
        let identity = info
            .identity
            .ok_or_else(|| refused(address, "it presented no certificate"))?;
        let (sender, driver) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| transport_error(address, &error))?;
        self.greet(Connection::new(
            address,
            info.peer,
            identity,
            Sender::H2(sender),
            driver,
        ))
        .await
    }

    /// Connects over HTTP/3 to the remote side of an HTTP/2 connection.
    pub(super) async fn upgrade(&self, quic: &dyn QuicDial, tcp: &Connection) -> Result<Connection, LinkError> {
        let (host, _) = host_and_port(&tcp.address).map_err(LinkError::Unreachable)?;
        let (client, identity) = quic
            .dial_quic(host, tcp.peer)
            .await
            .map_err(|error| dial_error(&tcp.address, &error))?;
        let connection = client.connection().clone();
        let closed = async move { connection.closed().await };
        self.greet(Connection::new(
            &tcp.address,
            tcp.peer,
            identity,
            Sender::H3(client),
            closed,
        ))
        .await
    }

    /// Exchanges empty payloads, so that both sides accept certificate and attestation before any data is sent.
    async fn greet(&self, connection: Connection) -> Result<Connection, LinkError> {
        self.exchange(&connection, Bytes::new()).await?;
        Ok(connection)
    }

    /// Checks that the remote side has the expected identity.
    pub(super) fn check_identity(&self, connection: &Connection, expect: &ExpectedIdentity) -> Result<(), LinkError> {
        let (uri, own) = (&connection.identity.uri, self.mesh.as_str());
        let expected = match (expect, Identity::parse(uri).filter(|found| found.mesh() == own)) {
            (ExpectedIdentity::Cluster(id), Some(Identity::Node { cluster, .. })) if cluster == id.as_str() => {
                return Ok(());
            }
            (ExpectedIdentity::AnyCluster, Some(Identity::Node { .. }))
            | (ExpectedIdentity::Witness, Some(Identity::Witness { .. })) => {
                return Ok(());
            }
            (ExpectedIdentity::Cluster(id), _) => format!("a node of cluster {id}"),
            (ExpectedIdentity::AnyCluster, _) => "a node".to_owned(),
            (ExpectedIdentity::Witness, _) => "the witness".to_owned(),
        };
        Err(refused(
            &connection.address,
            &format!("it is {uri}, not {expected} of mesh {own}. Check the address"),
        ))
    }

    /// Sends one call. Retires the connection if it fails, or if either side no longer accepts the other.
    pub(super) async fn exchange(&self, connection: &Connection, payload: Bytes) -> Result<Bytes, LinkError> {
        let Connection { address, identity, .. } = connection;
        let (attestation, now_s) = (&self.options.attestation, self.clock.wall_ms() / 1000);
        let exchange = async {
            check_certificate(identity, now_s).map_err(|why| refused(address, &why))?;
            let response = connection.send(attestation.envelope(payload)).await?;
            attestation
                .check(identity, &response.attestation, now_s)
                .map_err(|why| refused(address, &why))?;
            Ok(response.payload)
        };
        exchange.await.inspect_err(|_| connection.retired.cancel())
    }
}

impl Connection {
    /// `driver` resolves when the connection has ended.
    fn new(
        address: &str,
        peer: SocketAddr,
        identity: PeerIdentity,
        sender: Sender,
        driver: impl Future + Send + 'static,
    ) -> Self {
        let retired = CancellationToken::new();
        let guard = retired.clone().drop_guard();
        let driver = tokio::spawn(async move {
            driver.await;
            drop(guard);
        });
        Self {
            address: address.to_owned(),
            peer,
            identity,
            sender,
            retired,
            _driver: AbortOnDropHandle::new(driver),
        }
    }

    pub fn transport(&self) -> Transport {
        match self.sender {
            Sender::H2(_) => Transport::H2,
            Sender::H3(_) => Transport::H3,
        }
    }

    /// Returns true if the remote side is a node. A witness does not serve HTTP/3.
    pub fn is_to_node(&self) -> bool {
        matches!(Identity::parse(&self.identity.uri), Some(Identity::Node { .. }))
    }

    async fn send(&self, envelope: Envelope) -> Result<Envelope, LinkError> {
        let address = &self.address;
        let request = Request::post(format!("https://{address}{PATH}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::new(envelope.to_body()))
            .map_err(|error| transport_error(address, &error))?;
        match &self.sender {
            Sender::H2(sender) => read_response(address, sender.clone().send_request(request).await).await,
            Sender::H3(client) => read_response(address, client.send(request).await).await,
        }
    }
}

/// Reads a unary gRPC response. Any status other than OK is an error.
async fn read_response<B>(address: &str, response: Result<Response<B>, B::Error>) -> Result<Envelope, LinkError>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: Error + Send + Sync + 'static,
{
    let (head, body) = response.map_err(|error| transport_error(address, &error))?.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| transport_error(address, &*error))?;
    let mut trailers = body.trailers().cloned().unwrap_or(head.headers);
    // Only code and message are used, so the details are not decoded.
    trailers.remove(Status::GRPC_STATUS_DETAILS);
    let malformed = || {
        unreachable(
            address,
            &format!("its response (HTTP {}) is not a link message", head.status),
        )
    };
    let status = Status::from_header_map(&trailers).ok_or_else(malformed)?;
    let reason: String = status
        .message()
        .chars()
        .filter(|c| !c.is_control())
        .take(REASON_CHARS_MAX)
        .collect();
    match status.code() {
        Code::Ok => Envelope::from_body(&body.to_bytes()).ok_or_else(malformed),
        Code::Unauthenticated | Code::PermissionDenied => {
            Err(LinkError::Refused(format!("{address} refuses this node: {reason}")))
        }
        _ => Err(unreachable(address, &reason)),
    }
}

fn refused(address: &str, why: &str) -> LinkError {
    LinkError::Refused(format!("cannot link to {address}: {why}"))
}

pub(super) fn unreachable(address: &str, why: &str) -> LinkError {
    LinkError::Unreachable(format!("cannot reach {address}: {why}"))
}

fn dial_error(address: &str, error: &io::Error) -> LinkError {
    match error.kind() {
        io::ErrorKind::PermissionDenied => refused(address, &error.to_string()),
        _ => unreachable(address, &error.to_string()),
    }
}

fn transport_error(address: &str, error: &(dyn Error + 'static)) -> LinkError {
    let cause = std::iter::successors(Some(error), |&error| error.source())
        .last()
        .unwrap_or(error)
        .to_string();
    // Under TLS 1.3 a client learns only after its handshake that its certificate was refused. `h2` keeps just the text.
    match cause.split_once("received fatal alert: ") {
        Some((_, alert)) => LinkError::Refused(format!(
            "{address} refuses this node's certificate ({alert}). Check `tls.ca_file` and the clock there"
        )),
        None => unreachable(address, &cause),
    }
}
