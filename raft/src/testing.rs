//! Clusters inside one process, on simulated disks and streams in memory, for tests.

mod hooks;
mod suite;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use statemachine::{ClusterId, Entry, MeshId, NodeId};
use tokio::sync::mpsc;

use crate::engine::memory::Disk;
use crate::engine::{Engine, Store};
use crate::env::{BoxStream, Clock, ConnInfo, Dial, Listen, PeerIdentity, Target};
use crate::{Boot, Config, Endpoint, Fatal, Handle, Identity, start};

pub use hooks::{WriteHooks, with_write_hooks};
pub use suite::storage_suite;
use wire::{Conditions, Wires};

/// Buffer size of one direction of a stream, in bytes.
const STREAM_BYTES: usize = 256 << 10;
/// Connections that wait to be accepted.
const BACKLOG: usize = 64;

/// The machine's clocks.
#[derive(Debug)]
pub struct SystemClock(Instant);

impl Default for SystemClock {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl Clock for SystemClock {
    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}

type Accepted = (BoxStream, ConnInfo);

#[derive(Default)]
struct Wiring {
    listeners: BTreeMap<String, (String, mpsc::Sender<Accepted>)>,
    dialled: BTreeMap<(String, String), u64>,
    cut: BTreeSet<String>,
    identities: BTreeMap<String, PeerIdentity>,
    /// `None` if connections have no latency and are never cut.
    wires: Option<Wires>,
}

impl Wiring {
    fn identity(&self, uri: &str) -> PeerIdentity {
        let vouched = self.identities.get(uri).cloned();
        vouched.unwrap_or_else(|| PeerIdentity::without_certificate(uri))
    }
}

/// An in-memory network. A dialler has its assigned identity, regardless of what its messages claim.
#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<Wiring>>);

impl Network {
    /// Creates a network whose links can be slowed down, and cut while connections are open.
    pub fn with_wires() -> Self {
        let network = Self::default();
        network.0.lock().wires = Some(Wires::default());
        network
    }

    fn change(&self, change: impl FnOnce(&mut Conditions)) {
        if let Some(wires) = &self.0.lock().wires {
            wires.change(change);
        }
    }

    /// Sets the one-way latency of every link, plus a random delay of up to `jitter`.
    pub fn slow_down(&self, latency: Duration, jitter: Duration) {
        self.change(|now| (now.latency, now.jitter) = (latency, jitter));
    }

    /// Silently delays all traffic from one node to another.
    pub fn block(&self, from: u64, to: u64) {
        self.change(|now| now.cut.extend([direction(from, to)]));
    }

    /// Undoes [`Network::block`], and delivers the delayed traffic.
    pub fn unblock(&self, from: u64, to: u64) {
        self.change(|now| now.cut.retain(|cut| *cut != direction(from, to)));
    }

    /// Silently blocks traffic between two nodes in both directions.
    pub fn partition(&self, one: u64, other: u64) {
        self.block(one, other);
        self.block(other, one);
    }

    /// Undoes [`Network::partition`].
    pub fn heal(&self, one: u64, other: u64) {
        self.unblock(one, other);
        self.unblock(other, one);
    }

    /// Listens at an address as `uri`. The last listener of an address gets its connections.
    pub fn listen(&self, address: &str, uri: &str) -> Box<dyn Listen> {
        let (sender, accepted) = mpsc::channel(BACKLOG);
        self.0
            .lock()
            .listeners
            .insert(address.to_owned(), (uri.to_owned(), sender));
        Box::new(MemoryListener(accepted))
    }

    /// Returns a dialler with the identity `uri`. With `None` it presents no certificate.
    pub fn dialer(&self, uri: Option<&str>) -> Arc<dyn Dial> {
        Arc::new(MemoryDialer {
            network: self.clone(),
            uri: uri.map(str::to_owned),
        })
    }

    /// Makes new connections of the node with this URI present `identity`.
    pub fn set_identity(&self, identity: PeerIdentity) {
        self.0.lock().identities.insert(identity.uri.clone(), identity);
    }

    /// Makes an address unreachable.
    pub fn cut(&self, address: &str) {
        self.0.lock().cut.insert(address.to_owned());
    }

    /// Undoes [`Network::cut`].
    pub fn restore(&self, address: &str) {
        self.0.lock().cut.remove(address);
    }

    /// Returns the number of connections that `uri` has made to an address.
    pub fn dial_count(&self, uri: &str, address: &str) -> u64 {
        let key = (uri.to_owned(), address.to_owned());
        self.0.lock().dialled.get(&key).copied().unwrap_or(0)
    }
}

fn direction(from: u64, to: u64) -> (String, String) {
    let uri = |node| identity(node).uri_of(NodeId(node));
    (uri(from), uri(to))
}

struct MemoryListener(mpsc::Receiver<Accepted>);

impl Listen for MemoryListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async { Ok(self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?) })
    }

    fn close(&mut self) {
        self.0.close();
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::from(([127, 0, 0, 1], 1)))
    }
}

struct MemoryDialer {
    network: Network,
    uri: Option<String>,
}

fn info(identity: Option<PeerIdentity>) -> ConnInfo {
    ConnInfo {
        peer: SocketAddr::from(([127, 0, 0, 1], 1)),
        identity,
        transport: None,
        tls: false,
    }
}

impl Dial for MemoryDialer {
    fn dial<'a>(&'a self, to: &'a Target) -> BoxFuture<'a, io::Result<(BoxStream, ConnInfo)>> {
        Box::pin(async move {
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let (remote, listener, local, wires) = {
                let mut wiring = self.network.0.lock();
                let key = (self.uri.clone().unwrap_or_default(), to.address.clone());
                *wiring.dialled.entry(key).or_default() += 1;
                if wiring.cut.contains(&to.address) {
                    return Err(refused());
                }
                let (remote, listener) = wiring.listeners.get(&to.address).cloned().ok_or_else(refused)?;
                let local = self.uri.as_deref().map(|uri| wiring.identity(uri));
                (wiring.identity(&remote), listener, local, wiring.wires.clone())
            };
            let (near, far) = match (wires, &self.uri) {
                (Some(wires), Some(from)) => wires.connect(from, &remote.uri, STREAM_BYTES),
                _ => tokio::io::duplex(STREAM_BYTES),
            };
            let accepted: Accepted = (Box::new(far), info(local));
            listener.send(accepted).await.map_err(|_| refused())?;
            let stream: BoxStream = Box::new(near);
            Ok((stream, info(Some(remote))))
        })
    }
}

/// The engines of a node.
#[derive(Clone)]
pub struct Engines {
    /// The engine of [`Store::Log`].
    pub log: Arc<dyn Engine>,
    /// The engine of [`Store::State`].
    pub state: Arc<dyn Engine>,
}

/// The simulated disks of a node.
#[derive(Clone, Debug)]
pub struct Disks {
    /// The disk of [`Store::Log`].
    pub log: Disk,
    /// The disk of [`Store::State`].
    pub state: Disk,
}

impl Default for Disks {
    fn default() -> Self {
        Self {
            log: Disk::new(Store::Log),
            state: Disk::new(Store::State),
        }
    }
}

impl Disks {
    /// Returns copies of both disks.
    pub fn fork(&self) -> Self {
        Self {
            log: self.log.fork(),
            state: self.state.fork(),
        }
    }

    /// Starts recording copies of both disks after each write and each sync.
    pub fn record(&self) {
        self.log.record();
        self.state.record();
    }

    /// Returns the state of both disks after each recorded step.
    pub fn steps(&self) -> Vec<Self> {
        let (log, state) = (self.log.steps(), self.state.steps());
        let mut numbers: Vec<u64> = log.iter().chain(&state).map(|(number, _)| *number).collect();
        numbers.sort_unstable();
        numbers.dedup();
        let at = |steps: &[(u64, Disk)], number| {
            let after = steps.partition_point(|(step, _)| *step <= number);
            Some(steps.get(after.checked_sub(1)?)?.1.fork())
        };
        let both = numbers.into_iter().filter_map(|number| {
            Some(Self {
                log: at(&log, number)?,
                state: at(&state, number)?,
            })
        });
        both.collect()
    }

    /// Opens an engine on each disk.
    pub fn open(&self) -> Engines {
        Engines {
            log: self.log.open(),
            state: self.state.open(),
        }
    }
}

/// Settings that suit tests: elections within a second.
pub fn config() -> Config {
    Config {
        heartbeat_interval: Duration::from_millis(50),
        election_timeout_min: Duration::from_millis(400),
        election_timeout_max: Duration::from_millis(800),
        ..Config::default()
    }
}

/// Node `node` of cluster `c1` of mesh `m1`.
///
/// # Panics
/// Never: the names are well formed.
#[allow(clippy::expect_used)]
pub fn identity(node: u64) -> Identity {
    Identity {
        mesh: MeshId::new("m1").expect("a name"),
        cluster: ClusterId::new("c1").expect("a name"),
        node: NodeId(node),
    }
}

/// Returns the endpoints of node `node`.
pub fn endpoint(node: u64) -> Endpoint {
    Endpoint {
        raft: format!("raft-{node}:1"),
        api: format!("api-{node}:1"),
    }
}

/// Starts node `node` on these engines and this network.
///
/// # Errors
/// As [`start`].
pub async fn start_node(network: &Network, node: u64, engines: Engines, config: Config) -> Result<Handle, Fatal> {
    start_node_of(
        network,
        identity(node),
        engines,
        config,
        Arc::new(SystemClock::default()),
    )
    .await
}

/// Starts a node of any cluster. Addresses depend only on the node's number, so each cluster needs its own network.
///
/// # Errors
/// As [`start`].
pub async fn start_node_of(
    network: &Network,
    identity: Identity,
    engines: Engines,
    config: Config,
    clock: Arc<dyn Clock>,
) -> Result<Handle, Fatal> {
    let node = identity.node.0;
    let uri = identity.uri_of(identity.node);
    let boot = Boot {
        dial: network.dialer(Some(&uri)),
        listen: network.listen(&endpoint(node).raft, &uri),
        identity,
        config,
        log: engines.log,
        state: engines.state,
        clock,
        seed: node,
        incarnation: Default::default(),
        pinned: None,
    };
    start(boot).await
}

/// Makes only this node pass entries through `change` before applying them. Simulates a memory bit flip or
/// non-deterministic apply on one replica. The node's rows and memory stay consistent with each other.
pub fn tamper(handle: &Handle, change: impl FnMut(&mut Entry) + Send + 'static) {
    handle.node.machine.shared.applier.lock().tamper = Some(Box::new(change));
}

/// Starts a single-node cluster on simulated disks, and waits until the node leads.
///
/// # Errors
/// The node failed to start.
pub async fn single() -> Result<(Handle, Disks), crate::Error> {
    let disks = Disks::default();
    let handle = start_node(&Network::default(), 1, disks.open(), config()).await?;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    handle.initialize(vec![(NodeId(1), endpoint(1))], deadline).await?;
    let mut status = handle.watch_status();
    let leads = status.wait_for(crate::Status::is_leader);
    match tokio::time::timeout_at(deadline, leads).await {
        Ok(Ok(_)) => {}
        Ok(Err(_)) | Err(_) => return Err(crate::Error::DeadlineExceeded { maybe_applied: false }),
    }
    handle.read(crate::Consistency::Linearizable, deadline).await?;
    Ok((handle, disks))
}
