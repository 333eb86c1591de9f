//! Splits a peer's reported load over its shards.

use std::collections::BTreeMap;

use super::{
    MEAN_SHARD_POINTS, Scorer,
    loads::scale,
    ownership::{LastMove, Ownership},
    series::{FRACTION_BITS, UNKNOWN},
    smoothing::GAIN_FULL,
};
use crate::{
    PeerId,
    presence::{HotShard, RangeReport, Report},
    record::ShardId,
};

/// A peer's reported load, for the shards that it has owned since a move.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Sample {
    pub load: u64,
    /// The owned shards whose load is known.
    listed: Vec<HotShard>,
    pub last_move: LastMove,
}

/// A sample, split over the peer's shards.
pub(super) struct Split {
    pub listed: BTreeMap<ShardId, u64>,
    /// The load of each other fixed shard.
    other: u64,
    /// The load of all other shards, and the sum of their weights.
    rest: (u64, u64),
    pub gain: u64,
}

impl Split {
    /// Removes the estimates of the peer's shards.
    pub const FORGET: Self = Self {
        listed: BTreeMap::new(),
        other: UNKNOWN.recent,
        rest: (0, 0),
        gain: GAIN_FULL,
    };

    /// Returns the load of an unlisted shard. Only an elastic shard has a weight.
    pub fn unlisted(&self, weight: Option<u64>) -> u64 {
        let (load, weights) = self.rest;
        let weight = weight.filter(|_| self.other != UNKNOWN.recent);
        weight.map_or(self.other, |weight| scale(load, weight.into(), weights.into()))
    }
}

/// Returns the part of a peer's load that comes from shards that it only reads.
pub(super) fn reader_load(ranges: &RangeReport, load: u64, peer: &PeerId, ownership: &Ownership) -> u64 {
    let entries = ranges.entries.iter().filter(|entry| {
        let shard = entry.shard(&ownership.mesh);
        shard.is_some_and(|shard| shard.readers.contains(peer))
    });
    let sum = entries.map(|entry| u128::from(entry.load)).sum();
    scale(load, sum, ranges.total.into()).min(load)
}

impl Sample {
    /// Reads a peer's report. `load` leaves out the shards that it only reads.
    pub fn new(
        scorer: &dyn Scorer,
        (report, ranges): (&Report, Option<&RangeReport>),
        load: u64,
        peer: usize,
        ownership: &Ownership,
    ) -> Self {
        let mut listed = scorer.hottest(report);
        // These entries have no epoch, so they cannot tell apart elastic shards with the same number.
        listed.retain(|shard| !ownership.weights.contains_key(&shard.id.namespace));
        let entries = ranges.into_iter().flat_map(|ranges| &ranges.entries);
        let current = entries.filter(|entry| entry.shard(&ownership.mesh).is_some());
        listed.extend(current.map(|entry| HotShard {
            id: entry.id.clone(),
            load: entry.load,
        }));
        listed.retain(|shard| ownership.is_owner(peer, &shard.id));
        Self {
            load,
            listed,
            last_move: ownership.last_moves[peer],
        }
    }

    /// Splits the load over the peer's shards. The parts add up to the reported total, whatever the entries claim.
    pub fn split(&self, peer: usize, shards: u64, gain: u64, ownership: &Ownership) -> Split {
        let listed = self.listed.iter().map(|shard| (shard.id.clone(), shard.load));
        let mut listed: BTreeMap<ShardId, u64> = listed.collect();
        let claimed: u128 = listed.values().map(|load| u128::from(*load)).sum();
        let others = shards.saturating_sub(listed.len() as u64);
        let (fixed, weight) = ownership.fixed_count_and_weight(peer, shards);
        // No unlisted elastic shard is heavier than a listed one. Any further load is thus shared by the listed shards.
        let lightest = listed.values().min().filter(|_| fixed == 0 && claimed > 0);
        let explained = lightest.map_or(u128::MAX, |load| claimed + u128::from(*load) * u128::from(others));
        let total = self.load << FRACTION_BITS;
        // Peers round each entry down. A shortfall of up to 1 per shard thus belongs to all shards alike.
        let shortfall = u128::from(self.load).checked_sub(claimed);
        let rounding = shortfall.filter(|shortfall| lightest.is_some() && *shortfall <= u128::from(shards));
        for load in listed.values_mut() {
            *load = match rounding {
                Some(rounding) => (*load << FRACTION_BITS) + ((rounding as u64) << FRACTION_BITS) / shards,
                None => scale(*load, total.into(), claimed.max(self.load.into()).min(explained)),
            };
        }
        let rest = total.saturating_sub(listed.values().sum());
        if others == 0 {
            listed.values_mut().for_each(|load| *load += rest / shards);
        }
        let weight = weight.saturating_sub(listed.keys().map(|id| ownership.weight(id)).sum());
        Split {
            listed,
            other: scale(rest, MEAN_SHARD_POINTS.into(), weight.into()).min(rest),
            rest: (rest, weight),
            gain,
        }
    }
}
