//! Exponential backoff. The caller counts the failures, adds any jitter, and waits.

use std::time::Duration;

/// A delay that doubles up to a limit.
///
/// Replicated state depends on these results, so they must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay.
    pub first: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// Returns a backoff with these bounds in milliseconds.
    #[must_use]
    pub const fn from_millis(first: u64, max: u64) -> Self {
        Self {
            first: Duration::from_millis(first),
            max: Duration::from_millis(max),
        }
    }

    /// Returns a backoff with these bounds in seconds.
    #[must_use]
    pub const fn from_secs(first: u64, max: u64) -> Self {
        Self::from_millis(first * 1_000, max * 1_000)
    }

    /// Returns the delay that follows `previous`.
    #[must_use]
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).min(self.max)
    }

    /// Returns the delay after this number of doublings.
    #[must_use]
    pub fn delay(self, doublings: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(doublings)).min(self.max)
    }

    /// Returns [`Self::delay`] in milliseconds.
    #[must_use]
    pub fn delay_ms(self, doublings: u32) -> u64 {
        u64::try_from(self.delay(doublings).as_millis()).unwrap_or(u64::MAX)
    }
}
