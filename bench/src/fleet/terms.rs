//! The names, counters and clock that the driver and its worker processes share.

use std::{iter::Sum, time::Duration};

use rustix::time::{ClockId, clock_gettime};

use crate::{Error, Result};

pub(super) const SHARDS_PER_MEMBER: usize = 4;
/// The members of the service that all routers follow. Each is a process, so that it can be killed.
pub(super) const ROUTED_MEMBERS: usize = 16;
/// The time limit for a crash to reach a router, and for other short steps.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// The default of `presence.lease`.
pub(super) const DEFAULT_LEASE_S: u64 = 10;

pub(super) fn member_name(service: &str, number: usize) -> String {
    format!("{service}-{number}")
}

/// Returns the namespace that has a service's shards.
pub(super) fn namespace(service: &str) -> String {
    format!("{service}-keys")
}

/// Returns the machine's monotonic clock in microseconds. Unlike an `Instant`, it can be sent to another process.
pub(super) fn now_us() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    (now.tv_sec * 1_000_000 + now.tv_nsec / 1_000).unsigned_abs()
}

/// Runs `work`, and fails if it takes longer than `limit`.
pub(super) async fn within<T>(limit: Duration, what: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, work).await.map_err(|_| Error::Timeout {
        what: what.to_owned(),
        seconds: limit.as_secs(),
    })?
}

/// The counters of some members.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Tally {
    /// Shards that they serve now.
    pub shards: u64,
    pub heartbeats: u64,
    /// Leases that ended before their renewal, by the member's own clock.
    pub expired_leases: u64,
    /// Shards that two members served at once, summed over all samples.
    pub overlaps: u64,
}

impl Tally {
    pub fn to_numbers(self) -> Vec<u64> {
        vec![self.shards, self.heartbeats, self.expired_leases, self.overlaps]
    }

    pub fn from_numbers(numbers: &[u64]) -> Result<Self> {
        let &[shards, heartbeats, expired_leases, overlaps] = numbers else {
            return Err(Error::Invalid(format!("cannot read a worker's tally: {numbers:?}")));
        };
        Ok(Self {
            shards,
            heartbeats,
            expired_leases,
            overlaps,
        })
    }
}

impl Sum for Tally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        tallies.fold(Self::default(), |sum, tally| Self {
            shards: sum.shards + tally.shards,
            heartbeats: sum.heartbeats + tally.heartbeats,
            expired_leases: sum.expired_leases + tally.expired_leases,
            overlaps: sum.overlaps + tally.overlaps,
        })
    }
}
