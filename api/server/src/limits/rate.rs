//! Token-bucket rate limiter, keyed by principal or address.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use proto::codes::Code;
use tokio::time::Instant;

use crate::{Error, Limits};

/// Maximum number of tracked keys. Only recently active keys need an entry.
const PRINCIPALS_MAX: usize = 65_536;

/// A token bucket per principal.
pub(crate) struct RateLimiter {
    /// The time to refill one token; zero if there is no limit.
    refill_interval: Duration,
    per_second: u64,
    burst: u32,
    buckets: Buckets,
}

/// Token buckets by key, whose rate may change between calls.
#[derive(Default)]
pub(crate) struct Buckets {
    /// The time at which each bucket is full again (the generic cell rate algorithm of ITU-T I.371).
    full_at: Mutex<HashMap<String, Instant>>,
}

impl Buckets {
    /// Takes one token from a bucket that holds `burst` and gains one per `interval`. If the bucket is empty, returns
    /// the time until the next token.
    pub(crate) fn try_take(&self, key: &str, interval: Duration, burst: u32, now: Instant) -> Result<(), Duration> {
        if interval.is_zero() {
            return Ok(());
        }
        let size = interval.saturating_mul(burst);
        let mut buckets = self.full_at.lock();
        let full_at = match buckets.get(key) {
            Some(full_at) => (*full_at).max(now),
            None => now,
        };
        let new_full_at = full_at + interval;
        let wait = new_full_at.saturating_duration_since(now + size);
        if !wait.is_zero() {
            return Err(wait);
        }
        if let Some(known) = buckets.get_mut(key) {
            *known = new_full_at;
            return Ok(());
        }
        if buckets.len() >= PRINCIPALS_MAX {
            // A full bucket equals a new one, so it can be dropped.
            buckets.retain(|_, full_at| *full_at > now);
        }
        // If the table is still full, the key goes uncounted. The concurrency limits still apply.
        if buckets.len() < PRINCIPALS_MAX {
            buckets.insert(key.to_owned(), new_full_at);
        }
        Ok(())
    }
}

impl RateLimiter {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self::with_rate(limits.requests_per_second_max, limits.requests_burst_max)
    }

    /// Returns a limiter with this rate for each key. A rate of 0 means no limit.
    pub(super) fn with_rate(per_second: u64, burst: u32) -> Self {
        Self {
            refill_interval: Duration::from_nanos(1_000_000_000_u64.checked_div(per_second).unwrap_or(0)),
            per_second,
            burst: burst.max(1),
            buckets: Buckets::default(),
        }
    }

    /// Takes one token from a principal's bucket.
    ///
    /// # Errors
    /// `rate_limited`, with the time until the next token.
    pub(crate) fn take(&self, principal: &str, now: Instant) -> Result<(), Error> {
        self.try_take(principal, now)
            .map_err(|wait| self.rate_limited_error(principal, wait))
    }

    /// Takes one token from a key's bucket, or returns the time until it has one.
    pub(super) fn try_take(&self, key: &str, now: Instant) -> Result<(), Duration> {
        self.buckets.try_take(key, self.refill_interval, self.burst, now)
    }

    /// Puts back a token that [`Self::try_take`] took.
    pub(super) fn refund(&self, key: &str) {
        if let Some(full_at) = self.buckets.full_at.lock().get_mut(key) {
            *full_at = full_at.checked_sub(self.refill_interval).unwrap_or(*full_at);
        }
    }

    fn rate_limited_error(&self, principal: &str, wait: Duration) -> Error {
        let (per_second, burst) = (self.per_second, self.burst);
        let wait_ms = u32::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(u32::MAX);
        Error::new(
            Code::RateLimited,
            format!("`{principal}` is over this node's limit of {per_second} requests a second"),
        )
        .with(|problem| {
            problem.limit = format!("{per_second} a second, {burst} at once");
            problem.retry_after_ms = wait_ms.max(1);
        })
        .hint("wait as long as `retryAfterMs` says, or spread requests over nodes; watches cost one request each")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rates(requests_per_second_max: u64, requests_burst_max: u32) -> RateLimiter {
        RateLimiter::new(&Limits {
            requests_per_second_max,
            requests_burst_max,
            ..Limits::default()
        })
    }

    #[test]
    fn burst_is_allowed_and_then_the_rate_applies() {
        let (rates, start) = (rates(100, 3), Instant::now());
        for _ in 0..3 {
            rates.take("a", start).unwrap();
        }
        let refused = rates.take("a", start).unwrap_err();
        assert_eq!(refused.code(), Code::RateLimited);
        assert!(refused.is_retryable());
        assert_eq!(refused.problem().retry_after_ms, 10);
        // Other principals are unaffected, and rejected requests take no token.
        rates.take("b", start).unwrap();
        let later = start + Duration::from_millis(10);
        rates.take("a", later).unwrap();
        rates.take("a", later).unwrap_err();
        let rested = later + Duration::from_secs(60);
        for _ in 0..3 {
            rates.take("a", rested).unwrap();
        }
        rates.take("a", rested).unwrap_err();
    }

    #[test]
    fn zero_rate_tracks_no_keys_and_memory_is_bounded() {
        let (none, start) = (rates(0, 1), Instant::now());
        (0..1_000).for_each(|_| none.take("a", start).unwrap());
        assert!(none.buckets.full_at.lock().is_empty());
        let some = rates(1_000, 1);
        for one in 0..=PRINCIPALS_MAX {
            some.take(&one.to_string(), start).unwrap();
        }
        assert_eq!(some.buckets.full_at.lock().len(), PRINCIPALS_MAX);
        some.take("new", start + Duration::from_secs(1)).unwrap();
        assert_eq!(some.buckets.full_at.lock().len(), 1);
    }
}
