//! Rules that the state machine and the SDK must apply alike. With them here, the SDK builds without the state machine.
//!
//! This crate is pure, and holds no state and no encoding.

pub mod backoff;
pub mod hash;
pub mod range;
pub mod requests;
pub mod selector;
pub mod ticket;

/// Maximum number of shards whose load one heartbeat reports.
pub const HOTTEST_MAX: usize = 16;
/// Maximum number of elastic shards whose load one heartbeat reports.
pub const RANGE_LOADS_MAX: usize = 64;
/// The number of those, heaviest first, that carry octiles.
pub const RANGE_OCTILES_MAX: usize = 16;
/// The shortest time between two reports of load by range, in ms.
pub const RANGE_LOADS_INTERVAL_MS: u64 = 5_000;
/// Maximum number of failing shards that one heartbeat reports.
pub const FAILURES_MAX: usize = 16;
/// Maximum length of a failing shard's error in a heartbeat, in characters.
pub const FAILURE_CHARS_MAX: usize = 200;
/// Maximum number of failed keys that one heartbeat names.
pub const KEY_FAILURES_MAX: usize = 8;
/// Maximum number of ranges in one report of unsaved changes.
pub const UNSAVED_RANGES_MAX: usize = 256;
/// The capacity that the SDKs report for a peer that records costs and states no capacity. The leader scales it by weight.
pub const CAPACITY_DEFAULT: u64 = 1_000_000;
/// The figure of a heartbeat that counts the keys with a process of their own.
pub const AWAKE_KEYS: &str = "awake_keys";
/// The figure of a heartbeat that counts the keys whose own process has failed in the last minute.
pub const FAILED_KEYS: &str = "failed_keys";
/// The figure of a heartbeat that counts the failed attempts to store or fetch a key's folder in the last minute.
pub const FAILED_SYNCS: &str = "failed_syncs";
/// The figure of a heartbeat with the mean time that storing a key's changes has taken in the last minute, in ms.
pub const SYNC_MS: &str = "sync_ms";
/// The figure of a heartbeat that is 1 while the store of the keys' folders refuses deletions.
pub const REFUSED_DELETIONS: &str = "refused_deletions";
/// The shortest lease that a process may ask for, in ms.
pub const LEASE_MIN_MS: u64 = 1_000;
/// The longest time for which a crashed peer keeps its shards for a successor, in ms.
pub const RESTART_WAIT_MAX_MS: u64 = 600_000;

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
