//! Rules that the state machine and the SDK must apply alike. With them here, the SDK builds without the state machine.
//!
//! This crate is pure, and holds no state and no encoding.

pub mod hash;
pub mod selector;

/// Maximum number of shards whose load one heartbeat reports.
pub const HOTTEST_MAX: usize = 16;

/// Returns true if a simulation has turned this planted bug on. `chaos/src/plant.rs` lists the bugs.
#[cfg(feature = "plants")]
#[inline]
#[must_use]
pub fn is_planted(name: &str) -> bool {
    chaos_plants::active() == Some(name)
}

/// Returns false without the feature `plants`, so the compiler removes every planted bug.
#[cfg(not(feature = "plants"))]
#[inline(always)]
#[must_use]
pub const fn is_planted(_name: &str) -> bool {
    false
}
