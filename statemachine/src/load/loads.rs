//! An immutable snapshot of the load of all shards and peers.
//!
//! Loads and shares are in *points*. [`Pool::display`] converts points to the unit that operators see.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    NamespaceId, PeerId,
    presence::{Condition, Reports},
    record::{LoadUnit, Shard, ShardId},
};

/// The load of a pool's average shard. A million shards add up to 10^14 points.
pub const MEAN_SHARD_POINTS: u64 = 100_000_000;

/// Peers that are connected by the namespaces whose shards they may own. Loads are comparable only within a pool.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Pool {
    /// The unit of [`Pool::display`].
    pub unit: LoadUnit,
    /// The scorers that count in this pool, with their weights.
    pub scorers: BTreeMap<String, u64>,
    /// The number of live peers that have not reported to this leader yet. The load of their shards is a guess.
    pub unreported: u32,
    /// The owners that make the pool count shards, because they report no load while others do.
    pub not_reporting: BTreeSet<PeerId>,
    /// The conversion ratio: a number of points, and the equivalent amount of `unit`.
    pub(super) rate: (u128, u128),
}

impl Pool {
    /// Converts points to [`Pool::unit`], rounded to the nearest.
    #[must_use]
    pub fn display(&self, points: u64) -> u64 {
        let (rate_points, rate_units) = self.rate;
        scale(points, rate_units, rate_points)
    }
}

/// The reason why a peer receives no shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusion {
    /// It is dead.
    Dead,
    /// It is draining, drained, or waits for its turn in a drain of several peers.
    Draining,
    /// It reported `HANDING_OVER`.
    HandingOver,
    /// It reported `LEAVING`.
    Leaving,
    /// It has never sent a heartbeat, but other peers of its pool have.
    NoHeartbeat,
    /// It is cordoned.
    Cordoned,
    /// It is suspect.
    Suspect,
    /// It is alive, but has not reported to this leader yet.
    NoReport,
    /// It reported `BUSY`.
    Busy,
    /// Its fitness is below [`super::FITNESS_MIN`], and its pool has a fit peer.
    Unfit,
    /// It reported a figure of absurd size, which is ignored.
    Implausible {
        /// The reported load or capacity.
        figure: u64,
        /// The largest value that would have been accepted.
        limit: u64,
    },
}

/// The load of one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerLoad {
    /// The peer.
    pub id: PeerId,
    /// Its index in [`Loads::pools`]; `None` if it may own shards of no namespace.
    pub pool: Option<usize>,
    /// The sum over the shards that it owns or reads, in points. A moving shard counts for its source.
    pub load: u64,
    /// The part of `load` from the shards that it only reads. No move relieves the peer of it.
    pub reader_load: u64,
    /// The points that its latest report adds to `load`, if that is a large step which smoothing has not followed yet.
    pub surge: u64,
    /// Its fair share by capacity, fitness and ramp, in points. A pool's shares add up to the load of its sharing peers.
    pub share: u64,
    /// Its fair share once all ramps have ended, in points.
    pub full_share: u64,
    /// Its part of the pool's capacity once all ramps have ended, in billionths. See [`PeerLoad::has_share`].
    pub capacity_ppb: u64,
    /// The number of shards that it owns.
    pub shards: u64,
    /// Its fair number of shards once all ramps have ended, rounded up.
    pub count_share: u64,
    /// The thousandths of its capacity that count, by the scorers.
    pub fitness: u64,
    /// The progress of its ramp in thousandths; 1,000 unless it is a newcomer.
    pub ramp: u64,
    /// The condition in its latest report; `None` if it has not reported to this leader.
    pub condition: Option<Condition>,
    /// The reason why it receives no shards, if any.
    pub exclusion: Option<Exclusion>,
    /// True if its load is beyond the trigger, or it is due for relief. Always false in a pool that only counts shards.
    pub overloaded: bool,
}

impl PeerLoad {
    /// Returns true if the peer takes part in balancing.
    /// Peers that are dead, draining, stopping, never heard, or cordoned and empty do not.
    #[must_use]
    pub fn has_share(&self) -> bool {
        self.capacity_ppb > 0
    }

    /// Returns true if the peer may receive shards of the namespaces that select it.
    #[must_use]
    pub fn accepts_shards(&self) -> bool {
        self.has_share() && self.exclusion.is_none()
    }

    /// Returns true if the peer reported `HANDING_OVER` or `LEAVING`.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.condition.is_some_and(Condition::is_stopping)
    }

    /// Returns the load in percent of the share; 100 if both are zero.
    #[must_use]
    pub fn percent(&self) -> u32 {
        match (self.load, self.share) {
            (0, 0) => 100,
            (load, share) => u32::try_from(scale(load, 100, share.max(1).into())).unwrap_or(u32::MAX),
        }
    }
}

/// The loads of one namespace's shards.
#[derive(Debug, Clone, Copy)]
pub struct ShardLoads<'a>(&'a [u64]);

impl ShardLoads<'_> {
    /// Returns a shard's load in points. A shard without an estimate counts as an average one.
    #[must_use]
    pub fn get(self, index: u32) -> u64 {
        self.0.get(index as usize).copied().unwrap_or(MEAN_SHARD_POINTS)
    }
}

/// The load of all shards and peers at one revision. The default has no peers, so placement goes by shard count alone.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Loads {
    pub(super) peers: Vec<PeerLoad>,
    pub(super) pools: Vec<Pool>,
    pub(super) namespace_pools: Arc<BTreeMap<NamespaceId, usize>>,
    /// Points by shard number. Empty if no peer reports load and no namespace is elastic.
    pub(super) shards: Arc<BTreeMap<NamespaceId, Vec<u64>>>,
}

impl Loads {
    /// Returns all registered peers, in order of id.
    #[must_use]
    pub fn peers(&self) -> &[PeerLoad] {
        &self.peers
    }

    /// Returns one peer.
    #[must_use]
    pub fn peer(&self, id: &PeerId) -> Option<&PeerLoad> {
        let index = self.peers.binary_search_by(|peer| peer.id.cmp(id)).ok()?;
        self.peers.get(index)
    }

    /// Returns all pools. Their indexes are valid only within this snapshot.
    #[must_use]
    pub fn pools(&self) -> &[Pool] {
        &self.pools
    }

    /// Returns a peer's pool.
    #[must_use]
    pub fn pool(&self, peer: &PeerLoad) -> Option<&Pool> {
        self.pools.get(peer.pool?)
    }

    /// Returns the index of the pool that may own a namespace's shards; `None` if the namespace selects no peer.
    #[must_use]
    pub fn namespace_pool(&self, namespace: &NamespaceId) -> Option<usize> {
        self.namespace_pools.get(namespace).copied()
    }

    /// Returns the loads of a namespace's shards.
    #[must_use]
    pub fn shards_of(&self, namespace: &NamespaceId) -> ShardLoads<'_> {
        ShardLoads(self.shards.get(namespace).map_or(&[], Vec::as_slice))
    }

    /// Returns a shard's load in points.
    #[must_use]
    pub fn shard(&self, id: &ShardId) -> u64 {
        self.shards_of(&id.namespace).get(id.index)
    }

    /// Returns the points of an elastic shard's reads on its owner or on one of its readers, by that peer's latest report.
    pub(crate) fn reads_on(&self, reports: &Reports, peer: &PeerId, shard: &Shard) -> u64 {
        let reads = || {
            let ranges = reports.get(peer)?.ranges.as_ref()?;
            let reads = ranges.entry(shard)?.read_load;
            Some(scale(self.peer(peer)?.load, reads.into(), ranges.total.into()))
        };
        reads().unwrap_or_default()
    }

    /// Returns true if every live peer that may own shards has reported to this leader.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.pools.iter().all(|pool| pool.unreported == 0)
    }
}

/// Returns `value * numerator / denominator`, rounded to the nearest and saturating; 0 if the denominator is 0.
pub(crate) fn scale(value: u64, numerator: u128, denominator: u128) -> u64 {
    let product = u128::from(value).saturating_mul(numerator);
    let quotient = product.saturating_add(denominator / 2).checked_div(denominator);
    u64::try_from(quotient.unwrap_or_default()).unwrap_or(u64::MAX)
}
