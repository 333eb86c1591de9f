//! Randomness and wall time, which simulation replaces.

use std::time::Duration;

/// The SDK's source of randomness (jitter, idempotency keys) and wall time (the timestamp of a ULID).
///
/// A deterministic simulation supplies its own. [`SystemEntropy`] uses the operating system's.
pub trait Entropy: Send + Sync + 'static {
    /// A uniformly random number.
    fn random(&self) -> u64;
    /// Milliseconds since the Unix epoch.
    fn wall_ms(&self) -> u64;
}

/// The operating system's randomness and clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn random(&self) -> u64 {
        rand::random()
    }

    fn wall_ms(&self) -> u64 {
        let since = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Returns a fresh ULID: 26 characters, sortable by creation time.
pub(crate) fn ulid(entropy: &dyn Entropy) -> String {
    let random = (u128::from(entropy.random()) << 64) | u128::from(entropy.random());
    ulid::Ulid::from_parts(entropy.wall_ms(), random).to_string()
}

/// Returns a uniformly random duration below `max`, or zero.
pub(crate) fn up_to(entropy: &dyn Entropy, max: Duration) -> Duration {
    match u64::try_from(max.as_micros()).unwrap_or(u64::MAX) {
        0 => Duration::ZERO,
        max_us => Duration::from_micros(entropy.random() % max_us),
    }
}

/// Returns `full` less up to half of it, so that clients do not act together.
pub(crate) fn jitter(entropy: &dyn Entropy, full: Duration) -> Duration {
    full / 2 + up_to(entropy, full / 2)
}

/// Turns a counter into a number that looks random, without entropy. It is one step of SplitMix64 (Steele, Lea and Flood, 2014).
pub(crate) fn scramble(counter: u64) -> u64 {
    let bits = counter.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
