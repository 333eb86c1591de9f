//! Connections between simulated nodes: plain streams with a stated identity, over links that can be cut, slowed down
//! and impaired.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, select_all},
};
use parking_lot::Mutex;
use raft::env::{BoxStream, ConnInfo, Dial, Listen, PeerIdentity, Purpose, Target, Transport};
use statemachine::NodeId;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};
use turmoil::net::{TcpListener, TcpStream};

use crate::world::impairment::Impairments;

/// The mesh that is simulated.
pub const MESH: &str = "sim";
/// Its one cluster.
pub const CLUSTER: &str = "sim-1";
/// Port of the node-to-node protocol.
pub const RAFT_PORT: u16 = 7500;
/// Port of the API.
pub const API_PORT: u16 = 7400;
/// Port for clients that talk to consensus directly.
pub const CLIENT_PORT: u16 = 7300;

/// Returns the API port of the data-plane peer with this number, from 1.
///
/// All peers run on one host, so the port that a peer connects to stands in for its certificate.
#[must_use]
pub fn peer_port(number: u16) -> u16 {
    API_PORT + number
}

/// Returns the id of the data-plane peer with this number.
#[must_use]
pub fn peer_id(number: u16) -> String {
    format!("peer-{number}")
}

/// Returns the SPIFFE id of a data-plane peer.
#[must_use]
pub fn peer_uri(id: &str) -> String {
    format!("spiffe://{MESH}/peer/{id}")
}

/// A node's name on the simulated network.
#[must_use]
pub fn host(node: NodeId) -> String {
    format!("n{node}")
}

/// Returns the node that has this host name, if any.
#[must_use]
pub fn node_of(host: &str) -> Option<NodeId> {
    host.strip_prefix('n')?.parse().ok()
}

/// Returns the identity of a simulated host: a node, or a client with the host's name.
fn identity(host: &str) -> PeerIdentity {
    let uri = match node_of(host) {
        Some(node) => format!("spiffe://{MESH}/cluster/{CLUSTER}/node/{node}"),
        None => client_uri(host),
    };
    PeerIdentity::without_certificate(uri)
}

/// The SPIFFE id of a client.
#[must_use]
pub fn client_uri(client: &str) -> String {
    format!("spiffe://{MESH}/client/{client}")
}

/// A directed link from one node to another.
pub type Direction = (NodeId, NodeId);

/// The sender or receiver on an impaired link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    /// A node.
    Node(NodeId),
    /// All clients and peers that use the SDK. Only their requests are impaired.
    Clients,
}

/// The state of the links between nodes: cut, impaired, or throttled for large messages.
///
/// Turmoil drops traffic on a cut link. This type counts it, to prove that the cut had an effect.
#[derive(Debug, Default)]
pub struct Links {
    /// Held messages, packet loss and resets.
    pub impairments: Impairments<Party>,
    cut: Mutex<BTreeMap<Direction, u64>>,
    /// The bandwidth limit for large messages on each connection to a node, in bytes per second.
    bandwidth: Mutex<BTreeMap<NodeId, u64>>,
}

impl Links {
    /// Records that a link is cut in one direction.
    pub fn cut(&self, link: Direction) {
        self.cut.lock().insert(link, 0);
    }

    /// Records that a link is healed. Returns the number of writes and dials that it lost.
    pub fn heal(&self, link: Direction) -> u64 {
        self.cut.lock().remove(&link).unwrap_or(0)
    }

    /// Returns true if two nodes reach each other, in both directions.
    #[must_use]
    pub fn connected(&self, a: NodeId, b: NodeId) -> bool {
        let cut = self.cut.lock();
        let works = |from, to| {
            !cut.contains_key(&(from, to)) && self.impairments.is_healthy((Party::Node(from), Party::Node(to)))
        };
        works(a, b) && works(b, a)
    }

    /// Returns the number of writes and dials lost so far on the links that are currently cut.
    pub fn lost(&self) -> u64 {
        self.cut.lock().values().sum()
    }

    /// Limits the bandwidth for large messages on each connection to a node, in bytes per second. `None` lifts the
    /// limit. Heartbeats and votes are small, so they are not delayed.
    pub fn limit_bandwidth(&self, to: NodeId, bytes_per_s: Option<u64>) {
        let mut thin = self.bandwidth.lock();
        match bytes_per_s {
            Some(limit) => drop(thin.insert(to, limit.max(1))),
            None => drop(thin.remove(&to)),
        }
    }

    fn record_send(&self, from: NodeId, to: NodeId) {
        if let Some(lost) = self.cut.lock().get_mut(&(from, to)) {
            *lost += 1;
        }
    }
}

/// Opens connections from one node.
#[derive(Debug)]
pub struct SimDial {
    /// The node that dials.
    pub from: NodeId,
    /// The links that its connections use.
    pub links: Arc<Links>,
}

impl Dial for SimDial {
    fn dial<'a>(&'a self, to: &'a Target) -> BoxFuture<'a, io::Result<(BoxStream, ConnInfo)>> {
        async move {
            let (name, port) = to
                .address
                .rsplit_once(':')
                .and_then(|(name, port)| Some((name, port.parse::<u16>().ok()?)))
                .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, format!("`{}`", to.address)))?;
            let remote = node_of(name).ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, name.to_owned()))?;
            if to.node.is_some_and(|expected| expected != remote) {
                let text = format!("node {remote} is at {}", to.address);
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
            }
            self.links.record_send(self.from, remote);
            let stream = TcpStream::connect((name, port)).await?;
            let transport = match to.purpose {
                Purpose::Raft => Transport::Raft,
                Purpose::Api | Purpose::Link => Transport::H2,
            };
            let info = info(stream.peer_addr()?, name, transport);
            Ok((self.links.wrap(stream, self.from, remote), info))
        }
        .boxed()
    }
}

/// Accepts connections.
pub struct SimListen {
    /// The node that listens.
    pub node: NodeId,
    /// The links that its connections use.
    pub links: Arc<Links>,
    /// The bound listener, until it is closed.
    pub listener: Option<TcpListener>,
    /// The protocol of this listener.
    pub transport: Transport,
}

impl Listen for SimListen {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, ConnInfo)>> {
        async move {
            let (stream, peer) = self
                .listener
                .as_ref()
                .ok_or(io::ErrorKind::NotConnected)?
                .accept()
                .await?;
            let name = turmoil::reverse_lookup(peer.ip())
                .ok_or_else(|| io::Error::new(io::ErrorKind::PermissionDenied, format!("{peer} has no name")))?;
            let info = info(peer, &name, self.transport);
            let stream: BoxStream = match node_of(&name) {
                Some(remote) => self.links.wrap(stream, self.node, remote),
                None => Box::new(
                    self.links
                        .impairments
                        .wrap((Party::Clients, Party::Node(self.node)), stream),
                ),
            };
            Ok((stream, info))
        }
        .boxed()
    }

    fn close(&mut self) {
        self.listener = None;
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.as_ref().ok_or(io::ErrorKind::NotConnected)?.local_addr()
    }
}

/// Accepts API connections. The listener at index 0 serves clients and nodes, and the one at index n serves peer n.
pub struct ApiListen(pub Vec<SimListen>);

impl Listen for ApiListen {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, ConnInfo)>> {
        async move {
            let (accepted, index, _) = select_all(self.0.iter_mut().map(Listen::accept)).await;
            let (stream, mut info) = accepted?;
            if let Ok(number @ 1..) = u16::try_from(index) {
                info.identity = Some(PeerIdentity::without_certificate(peer_uri(&peer_id(number))));
            }
            Ok((stream, info))
        }
        .boxed()
    }

    fn close(&mut self) {
        self.0.iter_mut().for_each(Listen::close);
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.first().ok_or(io::ErrorKind::NotFound)?.local_addr()
    }
}

fn info(peer: SocketAddr, name: &str, transport: Transport) -> ConnInfo {
    ConnInfo {
        peer,
        identity: Some(identity(name)),
        transport: Some(transport),
        tls: false,
    }
}

impl Links {
    fn wrap(self: &Arc<Self>, stream: TcpStream, from: NodeId, to: NodeId) -> BoxStream {
        let link = Link {
            stream,
            links: self.clone(),
            from,
            to,
            busy: None,
        };
        Box::new(self.impairments.wrap((Party::Node(to), Party::Node(from)), link))
    }
}

/// On a throttled link, larger writes are sent in pieces of this size.
const PIECE_BYTES: usize = 1 << 10;

/// A connection between two nodes.
struct Link {
    stream: TcpStream,
    links: Arc<Links>,
    from: NodeId,
    to: NodeId,
    /// The delay for the last piece, while it lasts.
    busy: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for Link {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Link {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if let Some(busy) = &mut self.busy {
            ready!(busy.as_mut().poll(cx));
            self.busy = None;
        }
        self.links.record_send(self.from, self.to);
        let limit = self.links.bandwidth.lock().get(&self.to).copied();
        let limit = limit.filter(|_| buf.len() > PIECE_BYTES);
        let Some(bytes_per_s) = limit else {
            return Pin::new(&mut self.stream).poll_write(cx, buf);
        };
        let piece = &buf[..buf.len().min(PIECE_BYTES)];
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, piece))?;
        let us = u64::try_from(written).unwrap_or(u64::MAX).saturating_mul(1_000_000) / bytes_per_s;
        self.busy = Some(Box::pin(sleep(Duration::from_micros(us))));
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
