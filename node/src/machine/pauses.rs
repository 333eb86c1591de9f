//! Measures the time in which the machine does not let this process run: it is stopped, throttled or swapped out.
//!
//! A thread that only sleeps shows that. The runtime's timers do not. On a crowded machine they are late in a busy leader,
//! and on time in its idle followers, which would do no better.

use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The length of a sleep. It differs from the 100 ms in which a cgroup's processor time is rationed.
const PERIOD: Duration = Duration::from_millis(90);
/// The length of a sleep for [`CLOSE_FOR`] after a late one, so that the next pauses are counted in full.
const CLOSE_PERIOD: Duration = Duration::from_millis(5);
const CLOSE_FOR: Duration = Duration::from_secs(2);
/// Shorter delays are usual on a machine that is shared fairly.
const PAUSE_MIN: Duration = Duration::from_millis(60);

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
    let mut woke = Instant::now();
    let mut close_until = woke;
    loop {
        let period = if woke < close_until { CLOSE_PERIOD } else { PERIOD };
        thread::sleep(period);
        let before = std::mem::replace(&mut woke, Instant::now());
        let late = (woke - before).saturating_sub(period);
        if late >= PAUSE_MIN {
            TOTAL_MS.fetch_add(u64::try_from(late.as_millis()).unwrap_or(0), Ordering::Relaxed);
        }
        if late >= PAUSE_MIN / 2 {
            close_until = woke + CLOSE_FOR;
        }
    }
}
