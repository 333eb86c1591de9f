//! The limits of the service under `--per-key`, and the keys that make its agents reach them.
//!
//! The usual keys have requests all the time, so they never sleep. The *rare* keys have one client, which calls one
//! key at a time. So fewer than `--max-keys` keys are busy, and no agent has a reason to refuse one.

use std::time::Duration;

use api_client::shards::shard_of;

use super::{SHARDS, keys};

pub(super) const SERVICE: &str = "habits-per-key";

/// The value of `--idle`. All rare keys can start within this time, so the last ones replace the first.
pub(super) const IDLE: Duration = Duration::from_secs(3);

/// The value of `--max-keys`: all usual keys, one rare key, and the one before it, whose request may still count.
pub(super) const KEYS_MAX: u32 = SHARDS + 2;

/// The time for which a process lives on after `SIGTERM`. It is `EXIT_DELAY_S` in `counter_service.py`.
pub(super) const EXIT_DELAY: Duration = Duration::from_millis(400);

/// The rare keys lie in one of this many equal ranges of hashes.
const RANGES: u32 = 4_096;

/// Returns the flags that choose the mode.
pub(super) fn flags() -> String {
    format!("--per-key --idle {}s --max-keys {KEYS_MAX}", IDLE.as_secs())
}

/// Returns more keys than one agent has room for. Their hashes are so close that they have one owner.
///
/// They lie just behind a usual key, so the operator's moves of that key take them along.
pub(super) fn rare_keys() -> Vec<String> {
    let neighbour = keys(SERVICE).next().unwrap_or_default();
    let range = shard_of(neighbour.as_bytes(), RANGES) + 1;

    let candidates = (0..u32::MAX).map(|number| format!("{SERVICE}/rare/{number}"));
    let close = candidates.filter(|key| shard_of(key.as_bytes(), RANGES) == range);
    close.take(KEYS_MAX as usize + 1).collect()
}

pub(super) fn is_rare(key: &str) -> bool {
    key.contains("/rare/")
}
