//! Measures the time in which the machine does not let this process run: it is stopped, throttled or swapped out.
//!
//! A thread that only sleeps shows that. The runtime's timers do not. On a crowded machine they are late in a busy leader,
//! and on time in its idle followers, which would do no better.

use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The length of a sleep. It differs from the 100 ms in which a cgroup's processor time is rationed.
const PERIOD: Duration = Duration::from_millis(90);
/// The length of a sleep after a late one, so that the next pause is counted in full.
const CLOSE_PERIOD: Duration = Duration::from_millis(10);
/// Shorter delays are usual on a machine that is shared fairly.
const PAUSE_MIN: Duration = Duration::from_millis(60);
/// A process that ran for more than one part in this many has used up its own limit. Another leader would too.
const BUSY_DIVISOR: u32 = 8;

static TOTAL_MS: AtomicU64 = AtomicU64::new(0);

/// Returns the length of all pauses since the first call.
pub(super) fn total() -> Duration {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        if let Err(error) = thread::Builder::new().name("pauses".to_owned()).spawn(measure) {
            tracing::warn!(%error, "cannot measure pauses of this process");
        }
    });
    Duration::from_millis(TOTAL_MS.load(Ordering::Relaxed))
}

fn measure() {
    let (mut period, mut before) = (PERIOD, (Instant::now(), processor_time()));
    loop {
        thread::sleep(period);
        let now = (Instant::now(), processor_time());
        let (elapsed, used) = (now.0 - before.0, now.1.saturating_sub(before.1));
        let late = elapsed.saturating_sub(period);
        if late >= PAUSE_MIN && used * BUSY_DIVISOR <= elapsed {
            TOTAL_MS.fetch_add(u64::try_from(late.as_millis()).unwrap_or(0), Ordering::Relaxed);
        }
        (period, before) = (if late >= CLOSE_PERIOD { CLOSE_PERIOD } else { PERIOD }, now);
    }
}

fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}
