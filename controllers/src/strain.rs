//! Detects that this node is short of CPU time, by how late a timer task runs.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep_until};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// A node is strained while its tasks wait longer than this to run, on average.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// The most that one sample counts, so that a single stall is no strain.
const SAMPLE_MAX: Duration = Duration::from_millis(300);

/// Measures the wait of tasks in the current runtime, until it is dropped.
#[derive(Debug)]
pub(crate) struct Strain(Arc<AtomicBool>);

impl Strain {
    /// Starts measuring. Must be called inside a tokio runtime.
    #[must_use]
    pub fn measure() -> Self {
        let flag = Arc::new(AtomicBool::new(false));
        let shared = Arc::downgrade(&flag);
        tokio::spawn(async move {
            let mut average = Duration::ZERO;
            loop {
                let due = Instant::now() + SAMPLE_INTERVAL;
                sleep_until(due).await;
                average = (average * 3 + due.elapsed().min(SAMPLE_MAX)) / 4;
                let Some(flag) = shared.upgrade() else { return };
                flag.store(average > WAIT_MAX, Ordering::Relaxed);
            }
        });
        Self(flag)
    }

    /// Returns true if tasks have lately waited too long to run.
    #[must_use]
    pub fn is_high(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        task::yield_now,
        time::{advance, sleep},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_waits_are_strain_until_they_end_and_one_stall_is_not() {
        let strain = Strain::measure();
        for (stall_ms, is_high) in [(0, false), (5_000, false), (400, true), (400, true)] {
            advance(Duration::from_millis(stall_ms)).await;
            yield_now().await;
            assert_eq!(strain.is_high(), is_high, "after {stall_ms} ms");
        }
        sleep(Duration::from_secs(1)).await;
        assert!(!strain.is_high());
    }
}
