//! Measures how long this node waits for its processor, its disk, its apply loop and its API threads.
//!
//! A node that half works still sends heartbeats, so Raft never replaces it. `contacts` compares these measurements
//! with those of the other voters: only a node that is clearly slower than a majority withdraws.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::consensus::raft::Raft;
use crate::consensus::timing::Timing;
use crate::env::Clock;
use crate::log::store::LogStore;
use crate::net::pace::{Bottleneck, Pace};
use crate::state::health::Integrity;

/// The time between samples.
const PERIOD: Duration = Duration::from_millis(90);
/// The time over which delays are added up.
const WINDOW_MS: u64 = 3_000;
/// A part is slow once it was late for this long in the window, and until that time is below half of this.
pub(crate) const SLOW_MS: u64 = 2_000;
/// No sample counts for longer, so that a single pause of the process never makes it slow.
const SAMPLE_MAX_MS: u64 = 1_000;
/// Each part, with the length from which a wait for it is late.
const PARTS: [(Bottleneck, u64); 4] = [
    (Bottleneck::Processor, 20),
    (Bottleneck::Disk, 80),
    (Bottleneck::Apply, 500),
    (Bottleneck::Api, 1_000),
];
/// An idle disk gets a write after this time, so that a hang is found before a request needs the disk.
const PROBE_AFTER_MS: u64 = 1_000;
/// The time for which a node that gave way is no successor of a crawling leader. It keeps leadership from circling.
const GAVE_WAY_FOR: Duration = Duration::from_secs(600);

/// This node's latest measurement.
#[derive(Debug, Default)]
pub(crate) struct OwnPace {
    latest: Mutex<Pace>,
    gave_way_at: Mutex<Option<Instant>>,
}

impl OwnPace {
    pub(crate) fn get(&self) -> Pace {
        *self.latest.lock()
    }

    pub(crate) fn record_giving_way(&self) {
        *self.gave_way_at.lock() = Some(Instant::now());
    }
}

/// Samples this node's progress.
pub(crate) struct Sampler {
    pub raft: Raft,
    pub log: LogStore,
    pub clock: Arc<dyn Clock>,
    pub integrity: Integrity,
    pub timing: Arc<Timing>,
}

impl Sampler {
    /// Runs until the task is aborted.
    pub(crate) async fn run(self) {
        let (mut window, mut disk, mut apply) = (Window::default(), Progress::default(), Progress::default());
        let (mut paused_time, mut uncounted_ms) = (self.clock.paused_time(), 0);
        let sample_ms = |time: Duration| u64::try_from(time.as_millis()).map_or(0, |ms| ms.min(SAMPLE_MAX_MS));
        loop {
            let began = Instant::now();
            sleep(PERIOD).await;
            let (elapsed, before) = (
                began.elapsed(),
                std::mem::replace(&mut paused_time, self.clock.paused_time()),
            );
            let paused = paused_time.zip(before).map(|(now, before)| now.saturating_sub(before));
            // The clock may report a pause one sample late, and then the next one on time.
            uncounted_ms += sample_ms(paused.unwrap_or(elapsed.saturating_sub(PERIOD)));
            let elapsed_ms = sample_ms(elapsed);
            let paused_ms = uncounted_ms.min(elapsed_ms);
            uncounted_ms -= paused_ms;

            let counters = &self.log.counters;
            let is_writing = counters.is_writing.load(Ordering::Relaxed);
            let disk_ms = disk.observe(counters.batches.load(Ordering::Relaxed), is_writing, elapsed_ms);
            // A write may be the one that a nearly full disk refuses.
            if disk.idle_ms >= PROBE_AFTER_MS && !self.integrity.health.is_disk_low() {
                self.log.probe();
            }
            let applied = self.integrity.publisher.view().applied_index();
            let (committed, is_voter, leads) = {
                let metrics = self.raft.metrics();
                let metrics = metrics.borrow_watched();
                let is_voter = metrics.membership_config.voter_ids().any(|id| id == metrics.id);
                (
                    metrics.local_committed.map(|id| id.index),
                    is_voter,
                    metrics.state.is_leader(),
                )
            };
            let apply_ms = apply.observe(applied.unwrap_or(0), committed > applied, elapsed_ms);
            let pace = window.add(Sample {
                elapsed_ms,
                waits_ms: [paused_ms, disk_ms, apply_ms, self.integrity.health.api_stall_ms()],
            });
            self.publish(pace, is_voter, leads);
        }
    }

    fn publish(&self, mut pace: Pace, is_voter: bool, leads: bool) {
        let (own, contacts) = (&self.timing.pace, &self.timing.contacts);
        // A leader that cannot give way must go on serving.
        let is_needed = leads && contacts.faster_successors(&pace).is_empty();
        pace.is_outpaced = pace.is_slow && !is_needed && contacts.has_faster_majority(is_voter);
        pace.gave_way = own.gave_way_at.lock().is_some_and(|at| at.elapsed() < GAVE_WAY_FOR);
        let before = std::mem::replace(&mut *own.latest.lock(), pace);
        match (before.is_sick(), pace.is_sick()) {
            (false, true) => tracing::warn!(cause = %pace, "this node is too slow to serve"),
            (true, false) => tracing::info!("this node is fast enough again"),
            (false, false) | (true, true) => {}
        }
    }
}

/// The progress of a queue, as far as samples show it.
#[derive(Default)]
struct Progress {
    position: u64,
    /// The time for which it has had work and not moved.
    waiting_ms: Option<u64>,
    /// The time for which it has had no work and not moved.
    idle_ms: u64,
}

impl Progress {
    /// Returns the age of the wait in progress.
    fn observe(&mut self, position: u64, has_work: bool, elapsed_ms: u64) -> u64 {
        let stands = std::mem::replace(&mut self.position, position) == position;
        self.idle_ms = if stands && !has_work {
            self.idle_ms + elapsed_ms
        } else {
            0
        };
        let waited_ms = self.waiting_ms.filter(|_| stands);
        self.waiting_ms = has_work.then(|| waited_ms.map_or(0, |ms| ms + elapsed_ms));
        self.waiting_ms.unwrap_or(0)
    }
}

#[derive(Clone, Copy)]
struct Sample {
    /// The time since the previous sample.
    elapsed_ms: u64,
    /// The age of the wait for each of [`PARTS`].
    waits_ms: [u64; PARTS.len()],
}

/// The samples of the last [`WINDOW_MS`], newest first.
#[derive(Default)]
struct Window {
    samples: VecDeque<Sample>,
    is_slow: bool,
}

impl Window {
    /// Returns the pace of the first part that is slow, or else of the one that was late for longest.
    fn add(&mut self, sample: Sample) -> Pace {
        self.samples.push_front(sample);
        let mut covered_ms = 0;
        self.samples.retain(|sample| {
            let is_recent = covered_ms < WINDOW_MS;
            covered_ms += sample.elapsed_ms;
            is_recent
        });
        let slow_ms = if self.is_slow { SLOW_MS / 2 } else { SLOW_MS };
        let parts = PARTS
            .into_iter()
            .enumerate()
            .map(|(index, (bottleneck, late_from_ms))| {
                let waits = self.samples.iter().map(|one| (one.waits_ms[index], one.elapsed_ms));
                let late = waits.clone().filter(|(wait_ms, _)| *wait_ms >= late_from_ms);
                let late_ms = late.map(|(wait_ms, elapsed_ms)| wait_ms.min(elapsed_ms)).sum();
                Pace {
                    bottleneck,
                    late_ms,
                    longest_ms: waits.map(|(wait_ms, _)| wait_ms).max().unwrap_or(0),
                    waiting_ms: sample.waits_ms[index],
                    is_slow: late_ms >= slow_ms,
                    ..Pace::default()
                }
            });
        // Of equal parts, the last is chosen.
        let pace = parts.rev().max_by_key(|pace| pace.late_ms.min(slow_ms));
        let pace = pace.unwrap_or_default();
        self.is_slow = pace.is_slow;
        pace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(window: &mut Window, count: usize, elapsed_ms: u64, waits_ms: [u64; 4]) -> Pace {
        let paces = (0..count).map(|_| window.add(Sample { elapsed_ms, waits_ms }));
        paces.reduce(|_, last| last).unwrap_or_default()
    }

    #[test]
    fn one_pause_is_not_slow_but_a_crawl_is_until_it_has_clearly_ended() {
        let window = &mut Window::default();
        assert!(!add(window, 1, SAMPLE_MAX_MS, [910, 1_000, 1_000, 1_000]).is_slow);
        let crawl = add(window, 30, 100, [90, 0, 0, 0]);
        assert!(crawl.is_slow && crawl.bottleneck == Bottleneck::Processor, "{crawl:?}");
        assert!(add(window, 15, 100, [0; 4]).is_slow);
        assert!(!add(window, 5, 100, [0; 4]).is_slow);
    }

    #[test]
    fn delay_is_blamed_on_the_first_part_that_is_slow() {
        let blamed = |waits_ms| add(&mut Window::default(), 30, 100, waits_ms).bottleneck;
        assert_eq!(blamed([90, 900, 900, 1_000]), Bottleneck::Processor);
        assert_eq!(blamed([10, 900, 900, 1_000]), Bottleneck::Disk);
        assert_eq!(blamed([10, 20, 900, 1_000]), Bottleneck::Apply);
        assert_eq!(blamed([10, 20, 30, 1_000]), Bottleneck::Api);
    }

    #[test]
    fn busy_queue_does_not_wait_while_it_moves() {
        let mut queue = Progress::default();
        let seen = [(1, true), (2, true), (2, true), (2, true), (3, true), (3, false)];
        let waits = seen.map(|(position, has_work)| queue.observe(position, has_work, 90));
        assert_eq!(waits, [0, 0, 90, 180, 0, 0]);
    }
}
