//! A bounded sample of one shard's key hashes, weighted by cost.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::rng::scramble;

const SLOTS: usize = 1 << u8::BITS;
/// With fewer requests, one of them could fill two octiles and look like a hot key.
const REQUESTS_MIN: u64 = 32;
/// A larger cost is sampled as this one, so that the sum does not overflow.
const COST_MAX: u64 = 1 << 44;

/// Each slot holds the hash of one request, chosen in proportion to its cost. Recording takes no lock.
///
/// This is reservoir sampling with replacement (Chao, "A general purpose unequal probability sampling plan", 1982).
pub(super) struct Lane {
    cost: AtomicU64,
    requests: AtomicU64,
    slots: [AtomicU64; SLOTS],
}

impl Lane {
    pub(super) fn new() -> Self {
        Self {
            cost: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            slots: [const { AtomicU64::new(0) }; SLOTS],
        }
    }

    /// Begins a new sample. The next request fills every slot.
    pub(super) fn reset(&self) {
        self.cost.store(0, Relaxed);
        self.requests.store(0, Relaxed);
    }

    /// Replaces each slot with a probability of `cost` over the total cost.
    pub(super) fn record(&self, hash: u64, cost: u64) {
        if cost == 0 {
            return;
        }
        let cost = cost.min(COST_MAX);
        let total = self.cost.fetch_add(cost, Relaxed).saturating_add(cost);
        let random = scramble(self.requests.fetch_add(1, Relaxed) ^ hash);
        // The random part rounds the expected number of slots up or down.
        let rounding = ((u128::from(random) * u128::from(total)) >> 64) as u64;
        let count = rounding.saturating_add(cost * SLOTS as u64) / total;
        // An odd step visits every slot once.
        let [mut slot, step, ..] = random.to_le_bytes();
        for _ in 0..count {
            self.slots[usize::from(slot)].store(hash, Relaxed);
            slot = slot.wrapping_add(step | 1);
        }
    }

    /// Returns the octiles as a heartbeat carries them; none if the sample is too small.
    pub(super) fn octiles(&self) -> Vec<u8> {
        if self.requests.load(Relaxed) < REQUESTS_MIN {
            return Vec::new();
        }
        encode_octiles(&mut self.slots.each_ref().map(|slot| slot.load(Relaxed)))
    }
}

/// Returns the seven hashes that divide the samples into eight equal parts, each in 8 bytes, big-endian.
pub(in crate::peer) fn encode_octiles(samples: &mut [u64]) -> Vec<u8> {
    samples.sort_unstable();
    let octiles = (1..8).filter_map(|eighths| samples.get(eighths * samples.len() / 8));
    octiles.flat_map(|hash| hash.to_be_bytes()).collect()
}
