//! Mixes the additive scorers into one number per shard, so that their goals cannot conflict.
//!
//! Each scorer gives a shard its part of the pool's total. The weighted mean of the parts is the shard's points.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    LoadUnit, MEAN_SHARD_POINTS, Pool,
    builtin::{COUNT, LOAD},
    figures::{Figure, PeerInput},
    loads::scale,
    ownership::Ownership,
    pools::Pools,
    scorer::WeightedScorer,
    series::{FRACTION_BITS, Series, UNKNOWN},
    smoothing::Horizon,
};
use crate::NamespaceId;

/// One reported figure's part in a pool's mix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Term {
    pub weight: u64,
    /// The number of the pool's shards that have an estimate, and the sum of their estimates and their readers' load.
    shards: u64,
    total: u128,
}

/// The additive scorers that count in one pool.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Mix {
    /// The weight of the shard count.
    pub count_weight: u64,
    /// By scorer name.
    pub terms: BTreeMap<String, Term>,
}

impl Mix {
    /// Takes the scorers whose figure all owners report, unless it is 0 everywhere. Falls back to the shard count.
    pub fn of(
        members: &[usize],
        peers: &[PeerInput<'_>],
        scorers: &[WeightedScorer<'_>],
        series: &BTreeMap<String, Series>,
        horizon: Horizon,
    ) -> Self {
        let mut mix = Self::default();
        for &WeightedScorer {
            name,
            ref scorer,
            weight,
        } in scorers
        {
            if scorer.counts_shards() {
                mix.count_weight += weight;
            }
            let Some(series) = series.get(name) else { continue };
            // A peer without shards may have measured nothing yet.
            let owners = members
                .iter()
                .filter(|peer| peers[**peer].has_share && peers[**peer].shards > 0);
            let mut figures = owners.map(|peer| series.figures[*peer]);
            let is_reported = figures.clone().any(|figure| figure.valid().is_some())
                && figures.all(|figure| figure != Figure::Missing);
            let sums = members.iter().map(|peer| series.sums[*peer]);
            let shards = sums.clone().map(|sum| sum.shards).sum();
            let total = sums.map(|sum| u128::from(sum.load.get(horizon)));
            let on_readers = members
                .iter()
                .map(|peer| u128::from(series.reader_load(*peer, horizon)));
            let total = total.chain(on_readers).sum();
            if is_reported && total > 0 {
                mix.terms.insert(name.to_owned(), Term { weight, shards, total });
            }
        }
        if mix.weight() == 0 {
            mix.count_weight = 100;
        }
        mix
    }

    pub fn weight(&self) -> u64 {
        self.count_weight + self.terms.values().map(|term| term.weight).sum::<u64>()
    }

    /// Describes a pool with this mix and this number of shards.
    pub fn pool(&self, shards: u64) -> Pool {
        let points = |shards: u64| u128::from(shards) * u128::from(MEAN_SHARD_POINTS);
        let (unit, rate) = match self.terms.get(LOAD).filter(|term| term.weight == self.weight()) {
            Some(term) => (LoadUnit::Load, (points(term.shards) << FRACTION_BITS, term.total)),
            None if self.terms.is_empty() => (LoadUnit::Shards, (points(1), 1)),
            None => (LoadUnit::Ppm, (points(shards), 1_000_000)),
        };
        let terms = self.terms.iter().map(|(name, term)| (name.clone(), term.weight));
        let count = (self.count_weight > 0).then(|| (COUNT.to_owned(), self.count_weight));
        Pool {
            unit,
            scorers: terms.chain(count).collect(),
            rate,
            ..Pool::default()
        }
    }

    /// Returns a scorer's points for an average shard, and its points per unit of estimate times 2^64.
    fn rate(&self, name: &str) -> Option<(u64, u128)> {
        let term = self.terms.get(name)?;
        let mean = MEAN_SHARD_POINTS * term.weight / self.weight();
        Some((mean, (u128::from(mean * term.shards) << 64).div_ceil(term.total)))
    }
}

/// The points of all shards. Kept between observations, because computing them takes a pass over all shards.
#[derive(Debug, Default, Clone)]
pub(super) struct Points {
    /// One per pool.
    pub mixes: Vec<Mix>,
    pub shards: Arc<BTreeMap<NamespaceId, Vec<u64>>>,
    /// The sum for each peer. Like `shards`, it is empty if all pools only count shards, and all shards are fixed.
    pub peers: Vec<u64>,
    /// The part of each sum that comes from shards that the peer only reads.
    pub reader_loads: Vec<u64>,
}

impl Points {
    pub fn of(
        mixes: Vec<Mix>,
        series: &BTreeMap<String, Series>,
        ownership: &Ownership,
        pools: &Pools,
        horizon: Horizon,
    ) -> Self {
        if ownership.weights.is_empty() && mixes.iter().all(|mix| mix.terms.is_empty()) {
            return Self {
                mixes,
                ..Self::default()
            };
        }
        // Every shard starts with its weight. Each scorer then replaces its part, if it has an estimate.
        let weights = ownership.owners.iter().map(|(id, owners)| {
            let weights = ownership.weights.get(id).cloned();
            (
                id.clone(),
                weights.unwrap_or_else(|| vec![MEAN_SHARD_POINTS; owners.len()]),
            )
        });
        let mut shards: BTreeMap<NamespaceId, Vec<u64>> = weights.collect();
        let mut reader_loads = vec![0_u64; ownership.peer_count()];
        for (name, series) in series {
            let rates: Vec<_> = pools.of_peer.iter().map(|pool| mixes[(*pool)?].rate(name)).collect();
            for (((id, points), owners), estimates) in shards
                .iter_mut()
                .zip(ownership.owners.values())
                .zip(series.shards.values())
            {
                let weights = ownership.weights.get(id);
                for (index, ((points, owner), estimate)) in points.iter_mut().zip(owners).zip(estimates).enumerate() {
                    if let Some(Some((mean, factor))) = rates.get(*owner as usize)
                        && *estimate != UNKNOWN
                    {
                        let by_width =
                            |weights: &Vec<u64>| scale(weights[index], (*mean).into(), MEAN_SHARD_POINTS.into());
                        let unmeasured = weights.map_or(*mean, by_width);
                        *points = points.saturating_sub(unmeasured) + to_points(estimate.get(horizon), *factor);
                    }
                }
            }
            for (peer, (sum, rate)) in reader_loads.iter_mut().zip(&rates).enumerate() {
                *sum += rate.map_or(0, |(_, factor)| to_points(series.reader_load(peer, horizon), factor));
            }
        }
        let mut peers = reader_loads.clone();
        for (points, owners) in shards.values().zip(ownership.owners.values()) {
            for (points, owner) in points.iter().zip(owners) {
                if let Some(sum) = peers.get_mut(*owner as usize) {
                    *sum = sum.saturating_add(*points);
                }
            }
        }
        Self {
            mixes,
            shards: Arc::new(shards),
            peers,
            reader_loads,
        }
    }
}

fn to_points(estimate: u64, factor: u128) -> u64 {
    ((u128::from(estimate) * factor) >> 64) as u64
}
