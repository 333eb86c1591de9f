//! The clock of leases. Tokio's clock stands still while the machine is suspended, but the mesh's leases run on.

use std::{ops::Add, time::Duration};

use tokio::time::Instant;

/// A time on Tokio's clock plus all suspends so far. Tests and simulations can therefore still control it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaseInstant(Instant);

impl LeaseInstant {
    pub(crate) fn now() -> Self {
        Self(Instant::now() + suspended())
    }

    pub(crate) fn elapsed(self) -> Duration {
        Self::now().0.saturating_duration_since(self.0)
    }

    /// Returns this time for Tokio's timers. A later suspend delays such a timer.
    pub(crate) fn to_timer(self) -> Instant {
        self.0.checked_sub(suspended()).unwrap_or_else(Instant::now)
    }
}

impl Add<Duration> for LeaseInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

#[cfg(any(test, feature = "simulation"))]
thread_local! {
    static SIMULATED: std::cell::Cell<Duration> = const { std::cell::Cell::new(Duration::ZERO) };
}

/// Sets the total time of the simulated suspends of the process that this thread runs next.
#[cfg(feature = "simulation")]
pub fn set_suspended(total: Duration) {
    SIMULATED.set(total);
}

fn suspended() -> Duration {
    if statemachine_rules::is_planted("uncounted-suspend") {
        return Duration::ZERO;
    }
    let total = machine_suspended();
    #[cfg(any(test, feature = "simulation"))]
    let total = total + SIMULATED.get();
    total
}

/// Returns the time for which the machine was suspended since the first call.
#[cfg(target_os = "linux")]
fn machine_suspended() -> Duration {
    use rustix::time::{ClockId, clock_gettime};

    static GAP: std::sync::LazyLock<boot::Gap> = std::sync::LazyLock::new(|| boot::Gap::new(read));

    fn read(clock: ClockId) -> i64 {
        let time = clock_gettime(clock);
        time.tv_sec * 1_000_000_000 + time.tv_nsec
    }

    GAP.growth(read)
}

#[cfg(not(target_os = "linux"))]
fn machine_suspended() -> Duration {
    Duration::ZERO
}

#[cfg(target_os = "linux")]
mod boot {
    use std::{
        sync::atomic::{AtomicI64, Ordering},
        time::Duration,
    };

    use rustix::time::ClockId;

    /// Upper bounds, in nanoseconds, of the boot clock's lead over the monotonic clock. Only a suspend adds to that lead.
    pub(super) struct Gap {
        first: i64,
        latest: AtomicI64,
    }

    impl Gap {
        pub(super) fn new(read: impl Fn(ClockId) -> i64) -> Self {
            let first = upper_bound(read);
            let latest = AtomicI64::new(first);
            Self { first, latest }
        }

        /// Time passes between two readings. So the gap has grown only if its lower bound exceeds the last upper bound.
        pub(super) fn growth(&self, read: impl Fn(ClockId) -> i64) -> Duration {
            if read(ClockId::Boottime) - read(ClockId::Monotonic) > self.latest.load(Ordering::Relaxed) {
                self.latest.fetch_max(upper_bound(read), Ordering::Relaxed);
            }
            Duration::from_nanos(self.latest.load(Ordering::Relaxed).abs_diff(self.first))
        }
    }

    fn upper_bound(read: impl Fn(ClockId) -> i64) -> i64 {
        let monotonic = read(ClockId::Monotonic);
        read(ClockId::Boottime) - monotonic
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::Cell;

    use rustix::time::ClockId;

    use super::*;

    /// Simulates a suspend for this thread: no timer advances.
    pub(crate) fn suspend(time: Duration) {
        SIMULATED.set(SIMULATED.get() + time);
    }

    #[test]
    fn only_a_suspend_counts_however_slowly_the_clocks_are_read() {
        let (now, step, lead) = (Cell::new(0), Cell::new(7), Cell::new(-500));
        let read = |clock| {
            now.set(now.get() + step.get());
            now.get() + if clock == ClockId::Boottime { lead.get() } else { 0 }
        };
        let gap = boot::Gap::new(read);
        for nanoseconds in [1, 1_000_000_000, 7] {
            step.set(nanoseconds);
            assert_eq!(gap.growth(read), Duration::ZERO);
        }
        lead.set(lead.get() + 60_000_000_000);
        assert_eq!([gap.growth(read), gap.growth(read)], [Duration::from_secs(60); 2]);
    }
}
