//! A simulated process: a runtime whose timers advance only when the world steps it.

use std::{
    io,
    sync::atomic::{AtomicI64, Ordering},
    time::Duration,
};

use futures::FutureExt;
use raft::env::Clock;
use tokio::{
    runtime::{Builder, RngSeed, Runtime, UnhandledPanic},
    task::JoinHandle,
    time::{self, Instant},
};

use super::clock::{self, millis};

/// A machine's clocks. The monotonic one keeps counting during a pause, as `CLOCK_BOOTTIME` does.
#[derive(Debug)]
pub(crate) struct DriftingClock {
    /// The error of the rate, in parts per million.
    pub drift_ppm: i32,
    /// The offset of the wall clock. That clock does not drift, as if NTP followed a wrong source.
    pub wall_ahead_ms: AtomicI64,
}

impl Clock for DriftingClock {
    fn monotonic(&self) -> Duration {
        clock::now() * 1_000_000_u32.saturating_add_signed(self.drift_ppm) / 1_000_000
    }

    fn wall_ms(&self) -> u64 {
        clock::wall_ms().saturating_add_signed(self.wall_ahead_ms.load(Ordering::Relaxed))
    }
}

/// A way to stop a process without ending it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pause {
    /// `SIGSTOP`: overdue timers fire at once when the process wakes.
    Stop,
    /// A suspended machine: timers stand still, so only [`Clock::monotonic`] shows the lost time.
    Suspend,
    /// `SIGSTOP` for 95 % of each [`CRAWL_CYCLE_MS`].
    Crawl,
}

/// Too short for an election.
const CRAWL_CYCLE_MS: u64 = 400;

pub(crate) struct Process {
    runtime: Runtime,
    /// The machine's monotonic time at the last step.
    stepped_ms: u64,
    /// The time that the timers have to skip when the process wakes.
    overdue: Duration,
    pub pause: Option<Pause>,
}

impl Process {
    pub fn new(seed: u64, now: Duration) -> io::Result<Self> {
        let runtime = Builder::new_current_thread()
            .unhandled_panic(UnhandledPanic::ShutdownRuntime)
            .rng_seed(RngSeed::from_bytes(&seed.to_be_bytes()))
            .enable_time()
            .start_paused(true)
            .build()?;
        Ok(Self {
            runtime,
            stepped_ms: millis(now),
            overdue: Duration::ZERO,
            pause: None,
        })
    }

    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.runtime.spawn(task)
    }

    /// Runs a closure that reads the process's timers.
    pub fn enter<T>(&self, run: impl FnOnce() -> T) -> T {
        let _entered = self.runtime.enter();
        run()
    }

    /// Returns true if data or a new task has arrived since the last step.
    pub fn is_woken(&self) -> bool {
        self.runtime.metrics().global_queue_depth() > 0
    }

    /// Ends a pause. The timers' clock catches up at once, but no task runs before the next step.
    pub fn wake(&mut self) {
        self.pause = None;
        let overdue = std::mem::take(&mut self.overdue);
        // The first poll moves the clock, and the rest would only yield.
        self.enter(|| time::advance(overdue).now_or_never());
    }

    /// Runs the process up to this monotonic time of its machine.
    pub fn step(&mut self, now: Duration) {
        let elapsed = Duration::from_millis(millis(now) - self.stepped_ms);
        self.stepped_ms = millis(now);
        match self.pause {
            Some(Pause::Stop) => self.overdue += elapsed,
            Some(Pause::Suspend) => {}
            Some(Pause::Crawl) if millis(now) % CRAWL_CYCLE_MS >= CRAWL_CYCLE_MS / 20 => self.overdue += elapsed,
            Some(Pause::Crawl) | None => {
                let overdue = std::mem::take(&mut self.overdue);
                self.runtime.block_on(async {
                    let end = Instant::now() + overdue + elapsed;
                    if !overdue.is_zero() {
                        time::advance(overdue).await;
                    }
                    time::sleep_until(end).await;
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paused_process_runs_nothing_and_only_a_stopped_one_finds_its_timers_due() {
        for (pause, is_due) in [(Pause::Stop, true), (Pause::Suspend, false)] {
            let mut process = Process::new(0, Duration::ZERO).unwrap();
            let timer = process.spawn(async { time::sleep(Duration::from_secs(5)).await });
            process.step(Duration::from_secs(1));
            process.pause = Some(pause);
            process.step(Duration::from_secs(10));
            assert!(!timer.is_finished());
            process.pause = None;
            process.step(Duration::from_secs(11));
            assert_eq!(timer.is_finished(), is_due);
        }
    }
}
