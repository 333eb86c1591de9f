//! Finds the few peers with which a due peer tries to exchange shards.
//!
//! The emptiest peers of a pool may all be useless for one reason: a wrong zone, a selector, or a small size.
//! So peers that agree in these form a *kind*, and only a few of each kind are tried.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    bin::Bin,
    problem::{Mobility, Problem},
};

/// Maximum number of partners per step.
const PARTNERS_MAX: usize = 32;
/// Maximum number of partners of one kind.
const PER_KIND_MAX: usize = 8;

#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    fullness: u64,
    kind: usize,
    /// The owner sets of its movable shards, one bit each. Sets may share a bit: this is only a first filter.
    offers: u128,
    /// The owner sets that it is in.
    accepts: u128,
}

#[derive(Debug, Clone, Default)]
struct Ranking {
    by_fullness: BTreeSet<(u64, usize)>,
    kinds: usize,
}

/// The peers of each pool, in order of fullness.
#[derive(Clone)]
pub struct Partners<'a> {
    problem: &'a Problem,
    entries: Vec<Entry>,
    rankings: Vec<Ranking>,
}

impl<'a> Partners<'a> {
    pub fn new(problem: &'a Problem, bins: &[Bin], pools: usize) -> Self {
        let bit = |owner_set: usize| 1_u128 << (owner_set % 128);
        let mut entries = vec![Entry::default(); bins.len()];
        for shard in problem.shards.iter().filter(|shard| shard.mobility != Mobility::Pinned) {
            entries[shard.owner].offers |= bit(problem.groups[shard.group].owner_set);
        }
        for (owner_set, members) in problem.owner_sets.iter().enumerate() {
            for (entry, _) in entries.iter_mut().zip(members).filter(|(_, member)| **member) {
                entry.accepts |= bit(owner_set);
            }
        }
        let mut rankings = vec![Ranking::default(); pools];
        let mut kinds = BTreeMap::new();
        for (index, (peer, entry)) in problem.peers.iter().zip(&mut entries).enumerate() {
            let Some(pool) = peer.pool else { continue };
            let ranking = &mut rankings[pool];
            let zone = peer.zone.filter(|_| !problem.copies.is_empty());
            let traits = (pool, zone, entry.accepts, peer.share.checked_ilog2());
            entry.kind = *kinds.entry(traits).or_insert(ranking.kinds);
            entry.fullness = bins[index].fullness();
            ranking.kinds = ranking.kinds.max(entry.kind + 1);
            ranking.by_fullness.insert((entry.fullness, index));
        }
        Self {
            problem,
            entries,
            rankings,
        }
    }

    pub fn update(&mut self, peer: usize, fullness: u64) {
        let before = std::mem::replace(&mut self.entries[peer].fullness, fullness);
        if let Some(pool) = self.problem.peers[peer].pool {
            self.rankings[pool].by_fullness.remove(&(before, peer));
            self.rankings[pool].by_fullness.insert((fullness, peer));
        }
    }

    /// Returns false if the target may own none of the source's movable shards.
    pub fn may_trade(&self, from: usize, to: usize) -> bool {
        self.entries[from].offers & self.entries[to].accepts != 0
    }

    /// Returns peers that are emptier than `peer` and pass `filter`, emptiest first.
    pub fn emptiest(&self, peer: usize, filter: impl Fn(usize) -> bool) -> Vec<usize> {
        let Some(ranking) = self.ranking_of(peer) else {
            return Vec::new();
        };
        let emptier = ranking.by_fullness.range(..(self.entries[peer].fullness, 0));
        self.select(emptier.map(|(_, other)| *other), ranking.kinds, filter)
    }

    /// Returns peers that are fuller than `peer` and pass `filter`, fullest first.
    pub fn fullest(&self, peer: usize, filter: impl Fn(usize) -> bool) -> Vec<usize> {
        let Some(ranking) = self.ranking_of(peer) else {
            return Vec::new();
        };
        let fuller = ranking.by_fullness.range((self.entries[peer].fullness, usize::MAX)..);
        self.select(fuller.rev().map(|(_, other)| *other), ranking.kinds, filter)
    }

    /// Returns peers of the same pool, whatever their load, the fullest first.
    pub fn of_pool(&self, peer: usize, filter: impl Fn(usize) -> bool) -> Vec<usize> {
        self.ranking_of(peer).map_or_else(Vec::new, |ranking| {
            let peers = ranking.by_fullness.iter().rev().map(|(_, other)| *other);
            self.select(peers, ranking.kinds, filter)
        })
    }

    fn ranking_of(&self, peer: usize) -> Option<&Ranking> {
        self.rankings.get(self.problem.peers[peer].pool?)
    }

    fn select(&self, peers: impl Iterator<Item = usize>, kinds: usize, filter: impl Fn(usize) -> bool) -> Vec<usize> {
        let mut counts = vec![0; kinds];
        let admitted = peers.filter(|peer| {
            let count = &mut counts[self.entries[*peer].kind];
            let admit = *count < PER_KIND_MAX && filter(*peer);
            *count += usize::from(admit);
            admit
        });
        admitted.take(PARTNERS_MAX.min(kinds * PER_KIND_MAX)).collect()
    }
}
