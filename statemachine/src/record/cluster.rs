//! Cluster descriptors: the operator-managed description of one region's Raft group.

use serde::{Deserialize, Serialize};

use super::{
    Attributes, Meta, check_attributes,
    peer::{check_endpoint, check_word},
};
use crate::{ClusterId, Rejection, rejection::check_range};

/// Maximum number of owners of a cluster.
pub const OWNERS_MAX: usize = 16;
/// Maximum length of an owner's name, in bytes.
pub const OWNER_BYTES_MAX: usize = 128;
/// Maximum number of replication endpoints of a cluster.
pub const REPLICATION_ENDPOINTS_MAX: usize = 16;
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

impl ClusterSpec {
    /// Validates the syntax and limits of every field.
    ///
    /// # Errors
    /// [`Rejection::InvalidArgument`] with the first invalid field and the reason.
    pub fn check(&self, feature_level: u32) -> Result<(), Rejection> {
        check_word("region", &self.region)?;
        check_range("priority", self.priority.into(), 0..=PRIORITY_MAX.into())?;
        if self.owners.is_empty() {
            let why = "a cluster needs somebody who answers for it: name at least one owner";
            return Err(Rejection::invalid("owners", why));
        }
        if self.owners.len() > OWNERS_MAX {
            return Err(Rejection::invalid("owners", format!("at most {OWNERS_MAX} are kept")));
        }
        for owner in &self.owners {
            if owner.trim().is_empty() || owner.len() > OWNER_BYTES_MAX || owner.chars().any(char::is_control) {
                let why = format!("1 to {OWNER_BYTES_MAX} bytes without control characters");
                return Err(Rejection::invalid("owners", why));
            }
        }
        if self.replication_endpoints.len() > REPLICATION_ENDPOINTS_MAX {
            let why = format!("at most {REPLICATION_ENDPOINTS_MAX} are kept");
            return Err(Rejection::invalid("replicationEndpoints", why));
        }
        for endpoint in &self.replication_endpoints {
            check_endpoint("replicationEndpoints", endpoint, feature_level)?;
        }
        check_attributes("annotations", &self.annotations)
    }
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
