//! Simulated time.

use std::{cell::Cell, time::Duration};

/// The start of simulated wall time: 2030-01-01 UTC, in ms since 1970.
pub const EPOCH_MS: u64 = 1_893_456_000_000;

thread_local! {
    static STEPPED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Sets the time of this thread's simulation.
pub(crate) fn set_stepped_time(now: Duration) {
    STEPPED.set(now);
}

/// Returns the time since the simulation began, or zero outside a simulation.
#[must_use]
pub fn now() -> Duration {
    STEPPED.get()
}

/// Returns the true wall time, in ms since 1970.
pub(crate) fn wall_ms() -> u64 {
    EPOCH_MS + millis(now())
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
