//! The operating system's clocks.

use std::time::{Duration, SystemTime};

use raft::env::Clock;
use rustix::time::{ClockId, clock_gettime};

/// The production [`Clock`].
///
/// Monotonic time is `CLOCK_BOOTTIME`. Rust's `Instant` stands still while the machine is suspended, so a node would wake
/// up and trust a lease that has run out.
#[derive(Debug)]
pub struct SystemClock {
    start: Duration,
}

impl SystemClock {
    pub fn new() -> Self {
        Self { start: since_boot() }
    }
}

fn since_boot() -> Duration {
    // The conversion fails only for negative times, which this clock does not have.
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Returns the wall clock's time since 1970.
pub fn wall() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns the wall clock's time since 1970, in milliseconds.
pub fn wall_ms() -> u64 {
    u64::try_from(wall().as_millis()).unwrap_or(u64::MAX)
}

impl Clock for SystemClock {
    fn monotonic(&self) -> Duration {
        since_boot().saturating_sub(self.start)
    }

    fn wall_ms(&self) -> u64 {
        wall_ms()
    }

    fn paused_time(&self) -> Option<Duration> {
        Some(super::pauses::total())
    }
}
