//! Commands for clusters, replication and failover.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Epoch, Hash, OperationId, Revision, Term, TimelineId,
    model::kinds::{ClusterPhase, ClusterSpec, Voter, VoterVersion},
};

/// Creates or replaces a cluster's descriptor. A new cluster starts as passive. Only promotion and demotion change
/// which cluster is active.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyCluster {
    /// The cluster.
    pub id: ClusterId,
    /// Its descriptor.
    pub spec: ClusterSpec,
    /// The desired state, or `None` to keep the current one.
    pub state: Option<ClusterPhase>,
}

/// Makes a passive cluster active. Rejected unless the cluster is known to replicate from the active one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromoteCluster {
    /// The cluster.
    pub id: ClusterId,
}

/// Makes the active cluster passive. Rejected if no other cluster could take over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemoteCluster {
    /// The cluster.
    pub id: ClusterId,
}

/// Adds a described cluster to the topology, or updates its endpoints. The first enrolment creates the topology.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollCluster {
    /// The cluster, which may be the active one.
    pub id: ClusterId,
    /// Its API endpoints, as `host:port` or `https://host:port`. An empty list keeps the known ones.
    pub api_endpoints: Vec<String>,
    /// The active cluster's API endpoints, in the same form.
    pub active_endpoints: Vec<String>,
}

/// Records how far a passive cluster has replicated, so that its hold survives a change of leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordProgress {
    /// The passive cluster.
    pub id: ClusterId,
    /// True if it holds a copy of the mesh.
    pub seeded: bool,
    /// The revision from which history is held for it, starting now. `None` ends the hold.
    pub hold: Option<Revision>,
}

/// Begins a change of voters. Until it is settled, leases and takeovers need a majority of both sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeVoters {
    /// The new voters. They must equal [`crate::MeshState::wanted_voters`].
    pub next: BTreeSet<Voter>,
    /// The version of the configuration to change.
    pub version: VoterVersion,
}

/// Ends a change of voters, once majorities of both sets know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleVoters {
    /// The version of the joint configuration.
    pub version: VoterVersion,
}

/// The request that began a planned failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverCause {
    /// `mesh clusters promote`
    Promote,
    /// `mesh clusters demote`
    Demote,
    /// `mesh clusters failback`
    Failback,
}

/// Begins a planned failover as an operation. The active cluster's leader proposes the later steps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginFailover {
    /// The active cluster.
    pub from: ClusterId,
    /// The successor.
    pub to: ClusterId,
    /// The request.
    pub cause: FailoverCause,
}

/// Stops all writes, so that the successor can catch up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    /// The failover.
    pub operation: OperationId,
}

/// Makes the successor active on a new, clean timeline of the same epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOver {
    /// The failover.
    pub operation: OperationId,
    /// The revision that the successor has committed. It must be that of the freeze.
    pub revision: Revision,
    /// The successor's digest at that revision.
    pub digest: Hash,
    /// The new timeline's id, drawn at random.
    pub timeline: TimelineId,
}

/// Fails a failover before its commit point, and lifts the freeze.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortFailover {
    /// The failover.
    pub operation: OperationId,
    /// The reason, for the operation's detail.
    pub why: String,
}

/// Ends a failover. The successor proposes it, so success shows that writes work again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishFailover {
    /// The failover.
    pub operation: OperationId,
}

/// Makes this cluster active without the consent of the active one. History that it lacks is cut off.
///
/// It lifts the cluster's fence, fails a running failover, and voids all sessions and approvals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seize {
    /// This cluster.
    pub cluster: ClusterId,
    /// The new epoch, from [`crate::next_epoch`] and [`MeshState::slot_of`](crate::MeshState::slot_of).
    pub epoch: Epoch,
    /// The new timeline's id, drawn at random.
    pub timeline: TimelineId,
    /// The term of the candidate's history when it asked for votes.
    pub from: Term,
    /// The version of the voters that it asked.
    pub voters: VoterVersion,
    /// True if an operator, not a quorum, vouches that the old active cluster has stopped.
    pub manual: bool,
}

/// Moves the active cluster above the epoch of an abandoned promotion, on a clean timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reclaim {
    /// The new epoch.
    pub epoch: Epoch,
    /// The new timeline's id, drawn at random.
    pub timeline: TimelineId,
    /// The cluster's term when it asked for votes.
    pub from: Term,
}

/// Imports one page of a tail. [`Event::TailImported`](crate::Event::TailImported) reports the verdict on each unit.
///
/// The units are input like any other. Each is turned back into a command, which its own handler validates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportTail {
    /// The tail's id.
    pub tail: String,
    /// The canonical bytes of units, in order. Those that [`ImportVerdict::without_state`](crate::ImportVerdict::without_state) decides may be omitted.
    pub units: Vec<Vec<u8>>,
    /// True for the last page.
    pub last: bool,
}
