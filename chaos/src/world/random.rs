//! The random streams of a run, derived from its seed.

use rand::{SeedableRng, rngs::StdRng};

/// Returns a separate random stream for one purpose, so that purposes do not affect each other.
#[must_use]
pub fn rng(seed: u64, purpose: u64) -> StdRng {
    StdRng::seed_from_u64(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ purpose)
}
