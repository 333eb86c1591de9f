//! A node's clocks in simulated time.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use raft::env::Clock;

/// The start of simulated wall time: 2030-01-01 UTC, in ms since 1970.
pub const EPOCH_MS: u64 = 1_893_456_000_000;

thread_local! {
    static STEPPED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Sets the time of a simulation that steps its hosts without turmoil.
pub(crate) fn set_stepped_time(now: Duration) {
    STEPPED.set(now);
}

/// Returns the time since the simulation began, or zero outside a simulation.
#[must_use]
pub fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_else(|| STEPPED.get())
}

/// The clocks of one node. Monotonic time is the simulation's time, and the wall clock may be skewed.
#[derive(Debug)]
pub struct SimClock {
    ahead_ms: Arc<AtomicI64>,
    last_us: AtomicU64,
}

impl SimClock {
    /// Creates clocks whose wall time is ahead by `ahead_ms`. The offset may be changed at any time.
    #[must_use]
    pub fn ahead_by(ahead_ms: Arc<AtomicI64>) -> Self {
        Self {
            ahead_ms,
            last_us: AtomicU64::new(0),
        }
    }
}

impl Clock for SimClock {
    fn monotonic(&self) -> Duration {
        // Simulated time is unavailable while a crashed node's tasks are dropped, so return the last value then.
        let us = u64::try_from(now().as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(self.last_us.fetch_max(us, Ordering::Relaxed).max(us))
    }

    fn wall_ms(&self) -> u64 {
        let ms = u64::try_from(self.monotonic().as_millis()).unwrap_or(u64::MAX);
        EPOCH_MS
            .saturating_add(ms)
            .saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed))
    }
}
