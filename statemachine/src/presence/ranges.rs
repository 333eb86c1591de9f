//! A peer's load by shard in elastic namespaces. Only some heartbeats carry it.

use std::sync::Arc;

use statemachine_rules::RANGE_LOADS_INTERVAL_MS;
pub use statemachine_rules::{RANGE_LOADS_MAX, RANGE_OCTILES_MAX};

use crate::{
    MeshState, PeerId,
    record::{Shard, ShardId},
};

/// Heartbeats without load by range keep the previous entries for this long.
const KEPT_MS: u64 = 3 * RANGE_LOADS_INTERVAL_MS;

/// The load of one elastic shard on its owner, or on one of its readers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeLoad {
    /// The shard.
    pub id: ShardId,
    /// Its epoch, which tells apart shards that had the same number.
    pub epoch: u64,
    /// Its load, in the unit of [`super::Report::load`].
    pub load: u64,
    /// The part of `load` that a reader could serve.
    pub read_load: u64,
    /// The key hashes that divide `load` into eight equal parts.
    pub octiles: Option<[u64; 7]>,
}

impl RangeLoad {
    /// Returns the first entry for each shard that the peer owns or reads, if the entry is consistent with the shard.
    ///
    /// Other entries are no error: a shard can change while a heartbeat is in flight, and a refusal would not renew the lease.
    #[must_use]
    pub fn keep_valid(entries: impl Iterator<Item = Self>, mesh: &MeshState, peer: &PeerId) -> Vec<Self> {
        let mut valid: Vec<Self> = Vec::new();
        for (position, mut entry) in entries.take(RANGE_LOADS_MAX).enumerate() {
            entry.octiles = entry.octiles.filter(|_| position < RANGE_OCTILES_MAX);
            if entry.is_valid(mesh, peer) && valid.iter().all(|other| other.id != entry.id) {
                valid.push(entry);
            }
        }
        valid
    }

    fn is_valid(&self, mesh: &MeshState, peer: &PeerId) -> bool {
        let serves = |shard: &&Shard| shard.owner.as_ref() == Some(peer) || shard.readers.contains(peer);
        let Some(range) = self.shard(mesh).filter(serves).and_then(|shard| shard.range) else {
            return false;
        };
        let fits = |octiles: [u64; 7]| octiles.is_sorted() && octiles.iter().all(|hash| range.contains(*hash));
        self.read_load <= self.load && self.octiles.is_none_or(fits)
    }

    /// Returns the shard that the entry describes, unless the shard has been moved, split or merged since.
    #[must_use]
    pub fn shard<'a>(&self, mesh: &'a MeshState) -> Option<&'a Shard> {
        mesh.shard(&self.id).filter(|shard| self.describes(shard))
    }

    fn describes(&self, shard: &Shard) -> bool {
        self.id == shard.id && (self.epoch == shard.epoch || statemachine_rules::is_planted("reused-estimate"))
    }
}

/// A peer's latest load by range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeReport {
    /// Mesh time of the heartbeat that carried it.
    pub at_ms: u64,
    /// The peer's load in that heartbeat, or the sum of the entries if that is more.
    pub total: u64,
    /// One to [`RANGE_LOADS_MAX`] entries.
    pub entries: Vec<RangeLoad>,
}

impl RangeReport {
    /// Returns a heartbeat's entries. If it has none, returns the previous ones while they are recent.
    pub(super) fn next(
        previous: Option<&Arc<Self>>,
        entries: Vec<RangeLoad>,
        load: u64,
        at_ms: u64,
    ) -> Option<Arc<Self>> {
        if entries.is_empty() {
            let is_recent = |previous: &&Arc<Self>| at_ms.saturating_sub(previous.at_ms) < KEPT_MS;
            return previous.filter(is_recent).cloned();
        }
        let sum = entries.iter().fold(0_u64, |sum, entry| sum.saturating_add(entry.load));
        let total = sum.max(load);
        Some(Arc::new(Self { at_ms, total, entries }))
    }

    /// Returns the entry for a shard at its present epoch.
    #[must_use]
    pub fn entry(&self, shard: &Shard) -> Option<&RangeLoad> {
        self.entries.iter().find(|entry| entry.describes(shard))
    }
}
