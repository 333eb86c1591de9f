//! Detects that the API's runtime is overloaded or blocked, by how long a task from another runtime waits there.
//!
//! Every response that consensus has confirmed waits in that same queue. A timer would miss it, because its task runs sooner.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;

const SAMPLE_INTERVAL_MS: u64 = 100;
/// A node is strained while the waiting task is older than this, on average.
const AGE_MAX_MS: u64 = 100;
/// A request waits about four times, and each wait lasts twice the average age.
const AGES_PER_REQUEST: u64 = 8;

/// The average age of the waiting task in ms, or 0 without strain.
#[derive(Debug, Default)]
pub struct Strain(AtomicU64);

/// The state of the measured runtime.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sample {
    pub is_strained: bool,
    /// The time for which the task has waited while no thread made progress.
    pub stall: Duration,
}

impl Strain {
    /// Returns the estimated time for which a request waits to run. It is zero without strain.
    pub fn queue_time(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed) * AGES_PER_REQUEST)
    }

    /// Measures a runtime until the task is aborted. It counts intervals, so a pause of the whole process counts as one.
    pub async fn measure(self: Arc<Self>, runtime: Handle, report: impl Fn(Sample)) {
        let (interval, metrics) = (Duration::from_millis(SAMPLE_INTERVAL_MS), runtime.metrics());
        let (mut probe, mut age_ms, mut average_ms) = (runtime.spawn(async {}), 0, 0);
        let (mut worked, mut stall) = (Duration::ZERO, Duration::ZERO);
        loop {
            sleep(interval).await;
            let workers = (0..metrics.num_workers()).map(|worker| metrics.worker_total_busy_duration(worker));
            let has_worked = std::mem::replace(&mut worked, workers.sum()) != worked;
            if probe.is_finished() {
                (probe, age_ms, stall) = (runtime.spawn(async {}), 0, Duration::ZERO);
            } else {
                age_ms += SAMPLE_INTERVAL_MS;
                stall = if has_worked { Duration::ZERO } else { stall + interval };
            }
            average_ms = (average_ms * 7 + age_ms) / 8;
            let is_strained = average_ms > AGE_MAX_MS;
            self.0
                .store(if is_strained { average_ms } else { 0 }, Ordering::Relaxed);
            report(Sample { is_strained, stall });
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::runtime::Builder;
    use tokio::sync::watch;

    use super::*;

    #[test]
    fn runtime_that_does_not_run_is_strained_and_stalled_until_it_runs_again() {
        let runtime = || {
            Builder::new_current_thread()
                .enable_time()
                .start_paused(true)
                .build()
                .unwrap()
        };
        let (own, api, strain) = (runtime(), runtime(), Arc::new(Strain::default()));
        let (sender, sample) = watch::channel(Sample::default());
        let report = move |now| _ = sender.send_replace(now);
        own.spawn(strain.clone().measure(api.handle().clone(), report));
        let after = |ms| {
            own.block_on(async { sleep(Duration::from_millis(ms)).await });
            *sample.borrow()
        };
        assert!(!after(350).is_strained && strain.queue_time().is_zero());
        let blocked = after(1_700);
        assert_eq!((blocked.is_strained, blocked.stall), (true, Duration::from_secs(2)));
        assert!(strain.queue_time() > blocked.stall);
        for _ in 0..30 {
            api.block_on(tokio::task::yield_now());
            assert_eq!(after(SAMPLE_INTERVAL_MS).stall, Duration::ZERO);
        }
        assert!(!sample.borrow().is_strained && strain.queue_time().is_zero());
    }
}
