//! One simulated machine, and the software that runs on it.

use std::{
    error::Error,
    io,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
};

use ::node::{
    Config, Env, Node,
    config::{sections::Member, value::Tables},
    exit::Exit,
    machine::disk,
};
use api_server::{AuthConfig, Authenticator, auth::Binding};
use parking_lot::Mutex;
use raft::{
    FatalKind, Handle, Threads,
    engine::{
        Store,
        memory::{Disk, Fault},
    },
    env::Transport,
};
use statemachine::{ClusterId, MeshId, NodeId, cluster::Incarnation, load::Scorers};
use tokio::sync::broadcast::error::RecvError;
use turmoil::net::TcpListener;

use super::{
    network::{
        API_PORT, ApiListen, CLIENT_PORT, CLUSTER, Links, MESH, RAFT_PORT, SimDial, SimListen, client_uri, host,
        peer_port, peer_uri,
    },
    orders::{self, Orders},
    port,
    topology::Topology,
    workload::CLIENTS,
};
use crate::world::{
    clock::{self, SimClock},
    history::History,
    random::rng,
    signer::SimKeys,
};

/// A simulated machine. Its disks outlive its processes.
pub struct Machine {
    /// Its node.
    pub id: NodeId,
    /// The disk of the log.
    pub log: Disk,
    /// The disk of the state.
    pub state: Disk,
    /// The offset of its wall clock, in ms.
    pub clock_ahead_ms: Arc<AtomicI64>,
    /// The free space on its disk.
    pub space: Arc<Space>,
    /// The Raft handle of the running process, if any.
    pub handle: Mutex<Option<Handle>>,
    /// The operators' pending orders.
    pub orders: Orders,
    /// The number of data-plane peers that it accepts.
    peers: u16,
    topology: Topology,
    seed: u64,
    process_starts: AtomicU64,
    /// The number of disk replacements, and the number of process starts before the last one.
    replaced: Mutex<(u64, u64)>,
    links: Arc<Links>,
    history: History,
}

impl Machine {
    /// Creates a machine with empty disks.
    #[must_use]
    pub fn new(id: NodeId, topology: Topology, seed: u64, links: Arc<Links>, history: History) -> Self {
        let (log, state) = (Disk::new(Store::Log), Disk::new(Store::State));
        // Every synced log write is delayed. The run changes the delay over time.
        log.inject(Fault::Slow, u64::MAX);
        Self {
            id,
            log,
            state,
            clock_ahead_ms: Arc::new(AtomicI64::new(i64::try_from(id.0).unwrap_or_default() * 50)),
            space: Arc::default(),
            handle: Mutex::new(None),
            orders: Orders::default(),
            peers: 0,
            topology,
            seed,
            process_starts: AtomicU64::new(0),
            replaced: Mutex::default(),
            links,
            history,
        }
    }

    /// Makes its node accept this many data-plane peers.
    #[must_use]
    pub fn with_peers(self, peers: u16) -> Self {
        Self { peers, ..self }
    }

    /// Replaces both disks with empty ones. No process may be running.
    pub fn replace_disks(&self) {
        self.log.replace();
        self.state.replace();
        let mut replaced = self.replaced.lock();
        *replaced = (replaced.0 + 1, self.process_starts.load(Ordering::Relaxed));
    }

    /// Runs a process on the machine, until the simulation kills it or it stops by itself.
    ///
    /// # Errors
    /// The simulation itself has a bug.
    pub async fn run(self: Arc<Self>) -> Result<(), Box<dyn Error>> {
        let process = self.process_starts.fetch_add(1, Ordering::Relaxed) + 1;
        self.history
            .add_line(clock::now(), format!("n{} starts process {process}", self.id));
        let clients = TcpListener::bind(("0.0.0.0", CLIENT_PORT)).await?;
        let started = Node::start(config(self.id, self.topology), self.environment(process).await?).await;
        let node = match started {
            Ok(node) => node,
            Err(failure) => {
                let why = format!("it did not start: {}", failure.message);
                self.history.record_stop(self.id, &why, failure.exit == Exit::Removed);
                return Ok(());
            }
        };
        let handle = node.handle().clone();
        self.orders.clear();
        *self.handle.lock() = Some(handle.clone());
        tokio::spawn(record_publications(handle.clone(), process, self.history.clone()));
        tokio::spawn(record_leadership(handle.clone(), self.history.clone()));
        tokio::spawn(port::serve(clients, handle.clone()));
        tokio::spawn(orders::serve(self.orders.clone(), handle.clone(), self.topology));
        let fatal = handle.fatal().await;
        let removed = fatal.kind == FatalKind::Removed;
        self.history.record_stop(self.id, &fatal.to_string(), removed);
        self.orders.clear();
        *self.handle.lock() = None;
        Ok(())
    }

    async fn environment(&self, process: u64) -> Result<Env, Box<dyn Error>> {
        let (replaced, starts_before) = *self.replaced.lock();
        let listen = async |port: u16, transport: Transport| -> Result<SimListen, io::Error> {
            Ok(SimListen {
                node: self.id,
                links: self.links.clone(),
                listener: Some(TcpListener::bind(("0.0.0.0", port)).await?),
                transport,
            })
        };
        let mut api = vec![listen(API_PORT, Transport::H2).await?];
        for number in 1..=self.peers {
            api.push(listen(peer_port(number), Transport::H2).await?);
        }
        let keys = Arc::new(SimKeys {
            cluster: CLUSTER,
            node: self.id,
        });
        Ok(Env {
            log: self.log.open(),
            state: self.state.open(),
            api: Box::new(ApiListen(api)),
            quic: None,
            api_runtime: None,
            raft: Box::new(listen(RAFT_PORT, Transport::Raft).await?),
            dial: Arc::new(SimDial {
                from: self.id,
                links: self.links.clone(),
            }),
            clock: Arc::new(SimClock::ahead_by(self.clock_ahead_ms.clone())),
            rng: Box::new(rng(self.seed, (process << 16) ^ self.id.0)),
            threads: Threads::Inline,
            scorers: Scorers::default(),
            signer: keys.clone(),
            auth: Arc::new(authenticator(CLUSTER)?),
            alarms: Arc::new(Vec::new),
            certificate_expiry: Arc::new(|| None),
            disk: self.space.clone(),
            inspect: None,
            authorities: Arc::new(Vec::new),
            audit_log: None,
            pinned: None,
            incarnation: Incarnation {
                directory: u128::from(self.id.0) + (u128::from(replaced) << 64),
                boots: process - starts_before,
                life: process,
            },
            founder: self.id == NodeId(1) && replaced == 0,
            link: Default::default(),
            keys,
            tail_files: None,
        })
    }
}

/// The free space on a simulated disk, which a test controls.
#[derive(Debug)]
pub struct Space {
    /// The free bytes, excluding the reserve.
    free_bytes: AtomicU64,
    reserved_bytes: AtomicU64,
}

/// The default free space of a simulated disk.
const DISK_BYTES: u64 = 1 << 40;

impl Default for Space {
    fn default() -> Self {
        Self {
            free_bytes: AtomicU64::new(DISK_BYTES),
            reserved_bytes: AtomicU64::new(0),
        }
    }
}

impl Space {
    /// Makes the disk nearly full, or restores its free space.
    pub fn set_nearly_full(&self, short: bool) {
        self.free_bytes
            .store(if short { 1 << 20 } else { DISK_BYTES }, Ordering::Relaxed);
    }

    /// Returns true if the disk is nearly full.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.free_bytes.load(Ordering::Relaxed) < DISK_BYTES
    }
}

impl disk::Disk for Space {
    fn space(&self) -> io::Result<disk::Space> {
        Ok(disk::Space {
            free_bytes: self.free_bytes.load(Ordering::Relaxed),
            total_bytes: DISK_BYTES,
        })
    }

    fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes.load(Ordering::Relaxed)
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        self.reserved_bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }
}

/// Number of entries after which a log is compacted.
pub const LOG_ENTRIES: u64 = 50;

/// Returns a node's configuration. Timeouts are as in production, but rare events such as snapshots happen often.
fn config(node: NodeId, topology: Topology) -> Config {
    let mut config = Config::default();
    config.node.id = node.0;
    config.mesh.id = MESH.to_owned();
    config.mesh.cluster = CLUSTER.to_owned();
    config.mesh.drain_settle_ms = 100;
    let member = |node: NodeId| Member {
        id: node.0,
        raft: format!("{}:{RAFT_PORT}", host(node)),
        api: format!("{}:{API_PORT}", host(node)),
    };
    config.mesh.members = Tables(topology.founders().map(member).collect());
    let own = orders::endpoint(node);
    (config.raft.advertise, config.api.advertise) = (Some(own.raft), Some(own.api));
    config.raft.snapshot_entries = LOG_ENTRIES;
    config.raft.log_entries_kept = LOG_ENTRIES / 5;
    config.raft.log_purge_entries_min = LOG_ENTRIES / 10;
    // Small chunks give many per snapshot, and none blocks a slow link for long.
    config.raft.snapshot_chunk_bytes = 8 << 10;
    config.raft.append_entries_max = 64;
    config.storage.state_flush_interval_ms = 700;
    config.retention.audit_checkpoint_records = 100;
    config.retention.audit_checkpoint_interval_ms = 3_000;
    config
}

/// Makes every client an admin under its own name. A data-plane peer acts only for itself.
pub(crate) fn authenticator(cluster: &str) -> Result<Authenticator, Box<dyn Error>> {
    let binding = |number| {
        let client = format!("c{number}");
        Binding {
            matches: client_uri(&client),
            subject: client,
            scopes: vec!["mesh.admin".to_owned()],
        }
    };
    let peers = Binding {
        matches: peer_uri("*"),
        subject: String::new(),
        scopes: vec!["mesh.peer".to_owned()],
    };
    let services = Binding {
        matches: format!("spiffe://{MESH}/service/*"),
        subject: String::new(),
        scopes: vec!["mesh.join".to_owned()],
    };
    let config = AuthConfig {
        bindings: (1..=CLIENTS).map(binding).chain([peers, services]).collect(),
        ..AuthConfig::default()
    };
    Ok(Authenticator::new(
        MeshId::new(MESH)?,
        ClusterId::new(cluster)?,
        &config,
    )?)
}

/// Records the revisions that the node publishes.
async fn record_publications(handle: Handle, process: u64, history: History) {
    let mut units = handle.subscribe_units();
    loop {
        match units.recv().await {
            Ok(recorded) => history.record_publication(handle.node(), process, recorded),
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => break,
        }
    }
}

/// Records the terms in which the node leads.
async fn record_leadership(handle: Handle, history: History) {
    let mut status = handle.watch_status();
    loop {
        let (leads, term) = {
            let status = status.borrow_and_update();
            (status.is_leader(), status.term)
        };
        if leads {
            history.record_leader(handle.node(), term);
        }
        if status.changed().await.is_err() {
            break;
        }
    }
}
