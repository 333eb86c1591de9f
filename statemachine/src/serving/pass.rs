//! The input and the result of one pass of the leader.

use std::collections::{BTreeMap, BTreeSet};

use super::traffic::Traffic;
use crate::{
    MeshState, NamespaceId, Stamp,
    presence::{ObstacleKind, PeersAhead, Reports},
    record::{Observations, Shard},
};

/// The leader's knowledge in one pass.
#[derive(Debug, Clone, Copy)]
pub struct Input<'a> {
    /// The state.
    pub mesh: &'a MeshState,
    /// The latest heartbeats.
    pub reports: &'a Reports,
    /// The peers that are ahead of this cluster.
    pub ahead: &'a PeersAhead,
    /// True during the pause of leases.
    pub is_paused: bool,
    /// The wall time at which history was last cut, if this pass ends a time without observations.
    pub cut_ms: Option<u64>,
    /// The longest lease that a peer may hold. It exceeds the setting for a while after that is lowered.
    pub longest_lease_ms: u64,
    /// The length of a time without a working leader that has ended since the last pass, or 0.
    pub leaderless_ms: u64,
    /// True if this node has just started, or was just paused.
    pub was_absent: bool,
    /// The wall time since which no leader has lasted. After a restart, that of the last commit before.
    pub unsettled_ms: u64,
    /// Like that, but before the last commits. Their leader may not have lasted until its first observations.
    pub unrecorded_ms: u64,
    /// The time.
    pub now: Stamp,
}

impl Input<'_> {
    /// Returns the part of the time without a leader in which no peer had a lease.
    pub(super) fn expired_ms(&self) -> u64 {
        self.leaderless_ms.saturating_sub(self.longest_lease_ms)
    }

    /// Returns true if leases have been paused since a wall time, so that some may have been from a lost history.
    pub(super) fn was_paused_since(&self, since_ms: u64) -> bool {
        self.is_paused || self.cut_ms >= Some(since_ms.saturating_sub(self.longest_lease_ms))
    }

    /// Converts a recent mesh time of this leader.
    pub(super) fn wall_ms_of(&self, mesh_time_ms: u64) -> u64 {
        self.now
            .wall_ms
            .saturating_sub(self.now.mesh_time_ms.saturating_sub(mesh_time_ms))
    }
}

/// The result of the leader's last pass. Unlike the replicated records, it is neither delayed nor shortened.
#[derive(Debug, Default, Clone)]
pub struct Live {
    /// The time of the pass.
    pub at_ms: u64,
    /// True while a live peer has not reported since a long time without a leader, or is late after any election.
    /// It lasts 30 s at most.
    pub has_unheard: bool,
    /// The namespaces whose warning must not end yet. An outage that looks new may continue an earlier one.
    pub recovering: BTreeSet<NamespaceId>,
    /// The setting `presence.lease` during the pass.
    pub(super) lease_ms: u64,
    pub(super) observed: BTreeMap<NamespaceId, Observations>,
    /// The latest heartbeats with an obstacle.
    pub(super) obstructed: Reports,
    /// The requests of each service whose peers count them.
    pub traffic: BTreeMap<String, Traffic>,
}

impl Live {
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
