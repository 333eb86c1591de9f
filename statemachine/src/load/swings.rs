//! Detects peers whose load keeps jumping between a low and an extreme value.
//!
//! The average of such reports is extreme too, so plans would move all of the peer's shards to the others.

use super::{
    figures::{Figure, PeerInput, positive_median},
    ownership::Changes,
    pools::Pools,
};

/// A swing changes the load by more than this factor. Its high end exceeds this multiple of the pool's median load.
const FACTOR: u64 = 10;
/// A peer's load is ignored from this swing on.
const SWINGS_MAX: u32 = 4;
/// A peer's swings are forgotten after this time without one.
const CALM_MS: u64 = 300_000;

/// The recent swings of each peer, for one scorer.
#[derive(Debug, Default, Clone)]
pub(super) struct Swings(Vec<PeerSwings>);

#[derive(Debug, Default, Clone)]
struct PeerSwings {
    load: Option<u64>,
    count: u32,
    /// Mesh time, high end and limit of the latest swing.
    last_ms: u64,
    peak: u64,
    limit: u64,
}

impl Swings {
    /// Counts new swings, and marks the figures of erratic peers as implausible.
    pub fn mark_erratic(&mut self, figures: &mut [Figure], peers: &[PeerInput<'_>], pools: &Pools, changes: &Changes) {
        changes.renumber(&mut self.0);
        self.0.resize_with(peers.len(), PeerSwings::default);
        for members in &pools.members {
            let loads = members.iter().filter_map(|peer| Some(figures[*peer].valid()?.0));
            let extreme = positive_median(loads.collect()).map_or(u64::MAX, |median| median.saturating_mul(FACTOR));
            for &peer in members {
                let Some((heartbeat, (load, capacity))) = peers[peer].heartbeat.zip(figures[peer].valid()) else {
                    continue;
                };
                let swings = &mut self.0[peer];
                swings.sample(load, extreme.max(capacity), heartbeat.last_ms);
                if swings.count >= SWINGS_MAX {
                    figures[peer] = Figure::Implausible {
                        figure: swings.peak,
                        limit: swings.limit,
                    };
                }
            }
        }
    }

    pub fn is_erratic(&self, peer: usize) -> bool {
        self.0.get(peer).is_some_and(|swings| swings.count >= SWINGS_MAX)
    }
}

impl PeerSwings {
    fn sample(&mut self, load: u64, limit: u64, now_ms: u64) {
        if now_ms.saturating_sub(self.last_ms) >= CALM_MS {
            self.count = 0;
        }
        let previous = self.load.replace(load).unwrap_or(load);
        let (low, high) = (load.min(previous), load.max(previous));
        if high > limit && high > low.saturating_mul(FACTOR) {
            self.count = self.count.saturating_add(1);
            (self.last_ms, self.peak, self.limit) = (now_ms, high, limit);
        }
    }
}
