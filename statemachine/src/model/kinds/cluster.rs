//! Cluster descriptors: the operator-managed description of one region's Raft group.

use serde::{Deserialize, Serialize};

use super::{Attributes, Meta};
use crate::ClusterId;

/// The default priority.
pub const PRIORITY_DEFAULT: u32 = 100;
/// The largest priority.
pub const PRIORITY_MAX: u32 = 1_000;

/// The intended role of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ClusterPhase {
    /// Accepts the mesh's mutations.
    Active,
    /// Replicates from the active cluster.
    Passive,
    /// Is handing over the active role.
    Draining,
    /// Is under maintenance, and must not be promoted.
    Maintenance,
}

impl ClusterPhase {
    /// Returns the lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Passive => "passive",
            Self::Draining => "draining",
            Self::Maintenance => "maintenance",
        }
    }
}

/// The method by which an emergency promotion ensures that the old active cluster accepts no more mutations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Fencing {
    /// An operator confirms that it has stopped.
    Manual,
    /// The active cluster acknowledges writes only while it holds a lease, and a promotion waits for the lease to
    /// expire.
    Lease,
}

/// The operator-managed fields of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSpec {
    /// The cluster's region; may be empty.
    pub region: String,
    /// Promotion priority, 0 to [`PRIORITY_MAX`]. The passive cluster with the lowest number is promoted first.
    pub priority: u32,
    /// The fencing method for emergency promotions.
    pub fencing: Fencing,
    /// The `host:port` addresses that other clusters use for replication.
    pub replication_endpoints: Vec<String>,
    /// The people or teams responsible for the cluster; at least one.
    pub owners: Vec<String>,
    /// Free-form attributes.
    pub annotations: Attributes,
}

/// A cluster of the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Unique in the mesh.
    pub id: ClusterId,
    /// Its operator-managed fields.
    pub spec: ClusterSpec,
    /// Its intended role.
    pub state: ClusterPhase,
    /// The ticket of its last change; may be empty.
    pub ticket: String,
    /// The record's version and timestamps.
    pub meta: Meta,
}
