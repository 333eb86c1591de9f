//! Interfaces through which the server uses the rest of the node, apart from consensus.

mod credentials;
mod replication;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, SystemTime},
};

use api_quic::quinn;
use futures::future::BoxFuture;
use raft::env::ConnInfo;
use serving::Live;
use statemachine::{
    MeshState, NamespaceId, NodeId, PeerId, Refusal, Rejection,
    load::{HeatMap, Loads, Snapshots},
    plan::shard_troubles::Trouble,
    presence::{HeartbeatState, MassSilence, PeerAhead, PeersAhead, ReplicatedHealth, Report, Reports, RequestCounts},
    rebalance::control::Explanation,
    record::PlanBody,
};
use tokio::time::Instant;

pub use self::credentials::{
    CREDENTIALS_PATH, CREDENTIALS_REQUEST_BYTES_MAX, Credential, Credentials, CredentialsCaller, FailedReload,
    Inventory, Presented,
};
pub use self::replication::{Assessment, FailoverTarget, LinkSender, Replication, Reply, TakeOver};

/// Accepts QUIC connections, for HTTP/3. A node in a simulation has none.
pub trait QuicListen: Send + 'static {
    /// Returns the next HTTP/3 connection whose handshake is complete. An error concerns one connection, or a temporary
    /// lack of resources. Dropping the future loses no connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(quinn::Connection, ConnInfo)>>;

    /// Stops accepting connections. Those whose handshake has begun are still returned, and then `accept` fails.
    fn close(&mut self);
}

/// Collects authenticated requests that were rejected before they became commands. The node's loops commit them to the
/// audit trail in batches.
pub trait Refusals: Send + Sync + 'static {
    /// Records one rejection. Must not block. If there are too many, it may only count them.
    fn note(&self, refusal: Refusal);

    /// Records one failed authentication. Must not block, and must not replicate it, because the caller is unknown.
    fn note_auth_failure(&self, failure: AuthFailure);
}

/// A request whose credential was missing, refused or throttled. Contains no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthFailure {
    /// Time of the refusal, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The refusing node.
    pub node: NodeId,
    /// The client's address.
    pub address: SocketAddr,
    /// The client's IPv4 address or IPv6 /64 network.
    pub source: IpAddr,
    /// The requested action, such as `peers.drain`.
    pub action: &'static str,
    /// The error code of the response.
    pub code: &'static str,
    /// The reason given in the response.
    pub detail: String,
    /// The request id.
    pub request_id: String,
    /// `h1`, `h2` or `h3`.
    pub transport: &'static str,
}

/// The leader's record of peer heartbeats.
pub trait Presence: Send + Sync + 'static {
    /// Records a heartbeat received at `received_ms` of mesh time. The caller has confirmed leadership since then, and
    /// `known` is the peer's state at that confirmation. Returns `None` if this node is not the leader or is not yet
    /// tracking heartbeats.
    fn beat(&self, peer: &PeerId, known: ReplicatedHealth, received_ms: u64, report: Report) -> Option<HeartbeatLease>;

    /// Records that a peer is ahead of this cluster. Returns false if this node is not tracking heartbeats.
    fn record_ahead(&self, peer: PeerAhead, now_ms: u64) -> bool;

    /// Returns the peers that are ahead of this cluster. Empty unless this node leads.
    fn peers_ahead(&self) -> PeersAhead;

    /// Returns true if every lease of the peer ends before a successor that joins at `now_ms` of mesh time can get one.
    fn lease_expired(&self, peer: &PeerId, known: ReplicatedHealth, now_ms: u64) -> bool;

    /// Returns true if this node leads during a service's pause of leases.
    fn are_leases_paused(&self, service: &str) -> bool;

    /// Returns the last heartbeat of each of these peers, in the same order.
    fn heard(&self, peers: &[PeerId]) -> Vec<Option<HeartbeatState>>;

    /// Returns true if the peer owns shards and none of them can move to another peer.
    fn hand_over_is_stuck(&self, mesh: &MeshState, loads: &Loads, peer: &PeerId) -> bool;

    /// Returns the mass silence, if one currently keeps this node from declaring undrained peers dead.
    fn mass_silence(&self) -> Option<MassSilence>;

    /// Returns the shards that fail on their peers or crash them. Empty unless this node leads.
    fn troubles(&self) -> Vec<Trouble>;

    /// Returns the latest heartbeat of every peer. Empty unless this node leads.
    fn reports(&self) -> Reports;

    /// Adds the requests that a proxy of a service has counted. `keys` are the proxy's key rules.
    fn record_proxy_requests(&self, service: &str, counts: RequestCounts, keys: Vec<String>, wall_ms: u64);

    /// Returns the latest observations of outages and requests, if this node leads.
    fn live(&self) -> Option<Arc<Live>>;
}

/// The result of a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatLease {
    /// The time for which the peer may serve, in ms from when it sent the heartbeat. 0 grants nothing.
    pub lease_ms: u64,
    /// The keeping lease, in ms from sending the heartbeat. It is 0 unless leases are paused.
    pub keeping_ms: u64,
    /// The delay until the next heartbeat, in ms.
    pub next_ms: u64,
    /// The time after which any lease of the peer has expired, in ms, even one that was granted under earlier settings.
    pub longest_expiry_ms: u64,
}

/// The planner and the load estimates, which only the leader has.
pub trait Rebalancer: Send + Sync + 'static {
    /// Plans moves from the latest load reports, for one namespace or for all. Stores nothing.
    ///
    /// # Errors
    /// The outer error if this node is not the leader or cannot plan by the deadline; the inner one if the policy is
    /// invalid.
    fn draft(
        &self,
        namespace: Option<NamespaceId>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Result<PlanBody, Rejection>, raft::Error>>;

    /// Explains why the shards of one peer, or of all peers, move or stay.
    ///
    /// # Errors
    /// This node is not the leader, or cannot plan by the deadline.
    fn explain(&self, peer: Option<PeerId>, deadline: Instant) -> BoxFuture<'_, Result<Explanation, raft::Error>>;

    /// Returns the latest load estimates; empty ones on a follower.
    fn loads(&self) -> Snapshots;

    /// Returns a namespace's load during the last hour; an empty history on a follower.
    fn heat(&self, namespace: &NamespaceId) -> HeatMap;

    /// Returns the names of the scorers that this node has registered.
    fn scorer_names(&self) -> Vec<String>;
}

/// Facts about this node that consensus does not know.
pub trait NodeFacts: Send + Sync + 'static {
    /// Version of the running program.
    fn version(&self) -> String;

    /// Alarms that this node raises at the moment.
    fn alarms(&self) -> Vec<Alarm>;

    /// Checks that this node's state may be served to clients.
    ///
    /// # Errors
    /// A one-line description of how its state differs from that of the other nodes.
    fn serves(&self) -> Result<(), String> {
        Ok(())
    }

    /// Checks that the node accepts client mutations now. A node that is low on disk space returns [`Pause::NoSpace`].
    fn accepts_mutations(&self) -> Result<(), Pause>;

    /// Returns the earliest expiry among this node's certificate and its trusted CAs, as of the last read of the files.
    /// Returns `None` if the node has no certificate, as in a simulation.
    fn nearest_certificate_expiry(&self) -> Option<CertificateExpiry> {
        None
    }

    /// Returns the time for which a request has lately waited for CPU time. It is zero unless the node is strained.
    fn queue_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns a one-line warning for each setting that does not suit this node's measurements.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the hex SHA-256 of each trusted CA certificate. Empty if the node has none, as in a simulation.
    fn authorities(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the credentials that expire, or `None` if the node has no certificate, as in a simulation.
    fn credentials(&self) -> Option<Arc<dyn Credentials>> {
        None
    }

    /// Returns the node's diagnostics interface, or `None` if it has none, as in a simulation.
    fn inspect(&self) -> Option<Arc<dyn Inspect>> {
        None
    }
}

/// Diagnostics of the running node.
pub trait Inspect: Send + Sync + 'static {
    /// Returns the node's configuration, disk, certificate and log reports, without keys and tokens. Blocks on disk
    /// reads.
    fn sections(&self) -> Vec<Section>;

    /// Sets a temporary log filter, or restores the configured one if `change` is `None`. Returns the resulting filter.
    ///
    /// # Errors
    /// The filter is invalid. The current one stays in effect.
    fn log_level(&self, change: Option<(&str, Duration)>) -> Result<LogLevel, String>;
}

/// One section of a node report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Section {
    /// A file name.
    pub name: &'static str,
    /// The content.
    pub text: String,
    /// True if the text was truncated.
    pub truncated: bool,
}

impl Section {
    /// Creates a section from at most the first `bytes_max` bytes of a text.
    pub fn head(name: &'static str, mut text: String, bytes_max: usize) -> Self {
        let truncated = text.len() > bytes_max;
        if truncated {
            text.truncate(text.floor_char_boundary(bytes_max));
        }
        Self { name, text, truncated }
    }

    /// Creates a section from at most the last `bytes_max` bytes of a text, starting at a line boundary.
    pub fn tail(name: &'static str, text: String, bytes_max: usize) -> Self {
        if text.len() <= bytes_max {
            let truncated = false;
            return Self { name, text, truncated };
        }
        let kept = &text[text.ceil_char_boundary(text.len() - bytes_max)..];
        let kept = kept.split_once('\n').map_or(kept, |(_, whole)| whole);
        Self {
            name,
            text: kept.to_owned(),
            truncated: true,
        }
    }
}

/// A node's log filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLevel {
    /// The filter in force.
    pub filter: String,
    /// The configured filter and the time at which it is restored; `None` if it is already active.
    pub until: Option<(String, SystemTime)>,
}

/// The expiry of the node's certificate and of its authorities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// The last second, since 1970, at which all of them are valid.
    pub not_after_s: u64,
    /// A warning about the first certificate that must be renewed.
    pub warning: Option<String>,
}

/// A problem of this node that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alarm {
    /// `NOSPACE`, `CLOCK`, `CORRUPT`, `CERTIFICATE` and so on.
    pub name: String,
    /// A human-readable description.
    pub detail: String,
}

/// The reason why a node rejects client mutations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pause {
    /// Its disk is nearly full.
    NoSpace {
        /// The measured value, in human-readable form.
        measured: String,
        /// The threshold that was crossed.
        limit: String,
    },
    /// It is the leader, and no majority of the voters agrees on the state.
    Divided {
        /// A description of each node's state.
        detail: String,
    },
    /// It is stopping.
    Stopping,
}
