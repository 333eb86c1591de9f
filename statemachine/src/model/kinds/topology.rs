//! The clusters that replicate the mesh, the voters of its lease, and the running failover.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use super::Meta;
use crate::{ClusterId, OperationId, Revision, Term, TimelineId};

/// Replication state of the whole mesh. It exists once a second cluster has made contact or a witness is set.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The enrolled clusters, including the active one.
    pub clusters: BTreeMap<ClusterId, EnrolledCluster>,
    /// The voters of the mesh lease and of takeovers.
    pub voters: VoterConfig,
    /// The running planned failover.
    pub failover: Option<Failover>,
    /// Timelines that raised the epoch without cutting history.
    pub reclaimed: BTreeSet<TimelineId>,
    /// The revision of the last emergency promotion. Older sessions and approvals are void.
    pub seized: Option<Revision>,
    /// The most recent imports of tails, oldest first.
    pub imports: Vec<TailImport>,
    /// The record's version and timestamps.
    pub meta: Meta,
}

impl Topology {
    /// The id of the singleton record.
    pub const ID: &str = "mesh";
    /// Maximum number of enrolled clusters.
    pub const CLUSTERS_MAX: usize = 8;

    /// Returns the progress of a tail's import, if it has begun.
    #[must_use]
    pub fn import(&self, tail: &str) -> Option<&TailImport> {
        self.imports.iter().find(|import| import.tail == tail)
    }
}

/// A cluster that takes part in replication.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledCluster {
    /// The remainder of every epoch that this cluster picks. See [`crate::next_epoch`].
    pub slot: u16,
    /// The API endpoints of its nodes, as it reported them.
    pub api_endpoints: Vec<String>,
    /// True once it holds a copy of the mesh.
    pub seeded: bool,
    /// The history that is kept for it.
    pub hold: Option<HistoryHold>,
}

/// Keeps history from being compacted before a passive cluster has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryHold {
    /// The revision that the cluster acknowledged. It is kept, with all later ones.
    pub revision: Revision,
    /// The mesh time of the acknowledgement. The hold expires `replication.hold` later.
    pub mesh_ms: u64,
}

/// A party that grants the mesh lease and votes on takeovers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Voter {
    /// A cluster.
    Cluster(ClusterId),
    /// The witness at `host:port`.
    Witness(String),
}

impl fmt::Display for Voter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(id) => id.fmt(f),
            Self::Witness(address) => write!(f, "witness {address}"),
        }
    }
}

/// The term and revision at which the voters last changed.
pub type VoterVersion = (Term, Revision);

/// The voters, which change by joint consensus. An empty set stands for manual fencing.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterConfig {
    /// The settled voters.
    pub current: BTreeSet<Voter>,
    /// The voters after the running change.
    pub next: Option<BTreeSet<Voter>>,
    /// Orders configurations, also across histories.
    pub version: VoterVersion,
}

impl VoterConfig {
    /// Returns the current set, and the next one during a change.
    pub fn sets(&self) -> impl Iterator<Item = &BTreeSet<Voter>> {
        std::iter::once(&self.current).chain(&self.next)
    }

    /// Returns true if no set has a voter, so the active cluster needs no lease.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sets().all(BTreeSet::is_empty)
    }
}

/// A running planned failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    /// The operation that shows its progress.
    pub operation: OperationId,
    /// The cluster that was active when it began.
    pub from: ClusterId,
    /// The successor.
    pub to: ClusterId,
    /// Its progress.
    pub step: FailoverStep,
}

/// The progress of a planned failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverStep {
    /// The active cluster checks the successor and still takes writes.
    Preflight,
    /// Writes are refused while the successor catches up.
    Frozen {
        /// The revision of the freeze itself, which the successor must reach.
        revision: Revision,
        /// The mesh time from which the hand-over is refused.
        until_ms: u64,
    },
    /// The commit point has passed. The successor finishes the operation.
    HandedOver,
}

impl FailoverStep {
    /// Returns the step's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Preflight => "preflight",
            Self::Frozen { .. } => "frozen",
            Self::HandedOver => "handed_over",
        }
    }
}

/// The progress of a tail's import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TailImport {
    /// The tail's id.
    pub tail: String,
    /// The last revision of the tail that was processed.
    pub through: Revision,
    /// The revision of the mesh at which the import finished.
    pub finished: Option<Revision>,
}
