//! The input and the result of one pass of the leader.

use std::collections::{BTreeMap, BTreeSet};

use statemachine::{
    MeshState, NamespaceId, PeerId, Stamp,
    presence::{Leases, ObstacleKind, PeersAhead, Reports},
    record::{Observations, Shard},
};

use crate::{key_processes::KeyProcesses, traffic::Traffic};

/// A leader whose last pass is older has stalled, or its clock has jumped.
pub const PASS_AGE_MAX_MS: u64 = 5_000;

/// The leader's knowledge in one pass.
#[derive(Debug, Clone, Copy)]
pub struct Input<'a> {
    /// The state.
    pub mesh: &'a MeshState,
    /// The latest heartbeats that this leader has received.
    pub reports: &'a Reports,
    /// The peers that are ahead of this cluster.
    pub ahead: &'a PeersAhead,
    /// The suspect peers whose last lease has run out, according to the presence table.
    pub expired: &'a BTreeSet<PeerId>,
    /// The lease of each service, with its pause.
    pub leases: &'a Leases,
    /// Set in the first pass of a leader, and in its first after a stall or a time without a quorum.
    pub interruption: Option<Interruption>,
    /// The time.
    pub now: Stamp,
}

/// A time without a working leader, which has just ended.
#[derive(Debug, Clone, Copy)]
pub struct Interruption {
    /// The time of the first sign of trouble. If this node was absent, it is the time of the last commit before.
    pub lost_ms: u64,
    /// True if this node did not see the trouble begin, because it has restarted or was in a passive cluster.
    pub was_absent: bool,
    /// The time from which no peer can have had a lease, if the interruption has outlasted all leases.
    pub leases_ended_ms: Option<u64>,
}

impl Input<'_> {
    /// Converts a recent mesh time of this leader.
    pub(crate) fn wall_ms_of(&self, mesh_time_ms: u64) -> u64 {
        let age_ms = self.now.mesh_time_ms.saturating_sub(mesh_time_ms);
        self.now.wall_ms.saturating_sub(age_ms)
    }
}

/// The progress of a leader after an [`Interruption`]. The unwatched period is open until it is `Complete`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Watch {
    /// Some owner is neither confirmed, nor suspect, nor dead.
    #[default]
    AwaitsOwners,
    /// The leader knows of all owners, but an outage that looks new may have begun before it watched.
    AwaitsOutages,
    /// The leader sees all that it can.
    Complete,
}

/// The result of the leader's last pass. Unlike the replicated records, it is neither delayed nor shortened.
#[derive(Debug, Default, Clone)]
pub struct Live {
    /// The time of the pass.
    pub at_ms: u64,
    /// The wall clock after its last jump. Earlier times in records are from another clock.
    pub(crate) jumped_ms: u64,
    /// The leader's progress since its last interruption.
    pub watch: Watch,
    pub(crate) observed: BTreeMap<NamespaceId, Observations>,
    /// The latest heartbeats with an obstacle.
    pub(crate) obstructed: Reports,
    /// The requests of each service whose peers count them.
    pub traffic: BTreeMap<String, Traffic>,
    /// The processes of each service whose peers run one for each key.
    pub key_processes: BTreeMap<String, KeyProcesses>,
}

impl Live {
    pub(crate) fn observations_mut(&mut self, id: &NamespaceId) -> &mut Observations {
        let entry = self.observed.entry(id.clone());
        entry.or_insert_with(|| Observations::new(id.clone()))
    }

    /// Returns the owner's words for the work that a shard's move waits for.
    #[must_use]
    pub fn blocker(&self, shard: &Shard) -> Option<&str> {
        let mut obstacles = self.obstructed.get(shard.owner.as_ref()?)?.report.obstacles.iter();
        let blocker = obstacles.find(|one| {
            matches!(one.kind, ObstacleKind::Draining | ObstacleKind::Holding)
                && one.lasted_ms.is_none()
                && one.namespace.as_ref().is_none_or(|id| *id == shard.id.namespace)
                && (one.shards.is_empty() || one.shards.contains(&shard.id.index))
        });
        blocker
            .map(|one| one.detail.as_str())
            .filter(|detail| !detail.is_empty())
    }
}
