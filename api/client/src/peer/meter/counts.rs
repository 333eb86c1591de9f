//! Counts requests as their clients saw them.

use std::{collections::BTreeMap, mem, time::Duration};

use proto::v1::RequestCounts;
use tokio::time::Instant;

const LATENCY_PERIOD: Duration = Duration::from_secs(4);
const SLOWEST_PERIOD: Duration = Duration::from_secs(60);
/// A client that leaves sooner has not timed out.
const TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// A slow success excuses only a few clients that leave, so that one slow route hides no outage.
const EXCUSES_PER_SUCCESS: u64 = 5;
const EXCUSES_MAX: u64 = 100;

/// A value of the current period, and of the one before.
#[derive(Default)]
struct Window<T> {
    previous: T,
    current: T,
    since: Option<Instant>,
}

impl<T: Default> Window<T> {
    fn advance(&mut self, now: Instant, period: Duration) {
        if now >= *self.since.get_or_insert(now) + period {
            (self.previous, self.since) = (mem::take(&mut self.current), Some(now));
        }
    }
}

#[derive(Default)]
pub(in crate::peer) struct Counts {
    ended: u64,
    failed: u64,
    /// The number of requests by latency in microseconds, rounded up to four significant bits.
    latencies: Window<BTreeMap<u64, u64>>,
    slowest_success: Window<Duration>,
    excuses: u64,
}

impl Counts {
    pub fn add(&mut self, latency: Option<Duration>, has_failed: bool) {
        self.ended += 1;
        self.failed += u64::from(has_failed);
        let Some(latency) = latency else { return };
        let micros = latency.as_micros().clamp(8, 1 << 31) as u64;
        let rounded = micros.next_multiple_of(1 << (micros.ilog2() - 3));
        *self.latencies.current.entry(rounded).or_default() += 1;
        if !has_failed && latency > TIMEOUT_MIN {
            self.excuses = EXCUSES_MAX.min(self.excuses + EXCUSES_PER_SUCCESS);
            self.slowest_success.current = self.slowest_success.current.max(latency);
        }
    }

    pub fn slowest_success(&self) -> Duration {
        self.slowest_success.previous.max(self.slowest_success.current)
    }

    /// Returns true if a client that left after this wait has timed out. If successes take as long, it has left a long poll.
    pub fn is_timeout(&mut self, waited: Duration) -> bool {
        if waited <= TIMEOUT_MIN {
            return false;
        }
        let is_excused = self.excuses > 0 && waited <= self.slowest_success();
        self.excuses -= u64::from(is_excused);
        !is_excused
    }

    pub fn report(&mut self, now: Instant) -> Option<RequestCounts> {
        self.latencies.advance(now, LATENCY_PERIOD);
        self.slowest_success.advance(now, SLOWEST_PERIOD);
        let mut latencies = Vec::from_iter(self.latencies.previous.iter().chain(&self.latencies.current));
        latencies.sort_unstable();
        let (total, mut slower) = (latencies.iter().map(|(_, count)| **count).sum::<u64>(), 0);
        let p99 = latencies.into_iter().rfind(|(_, count)| {
            slower += **count;
            slower > total / 100
        });
        (self.ended > 0).then_some(RequestCounts {
            ended: self.ended,
            failed: self.failed,
            latency_p99_us: p99.map_or(0, |(micros, _)| *micros as u32),
        })
    }
}
