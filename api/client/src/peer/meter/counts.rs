//! Counts requests as their clients saw them.

use std::{collections::BTreeMap, mem, time::Duration};

use proto::v1::RequestCounts;
use tokio::time::Instant;

const LATENCY_PERIOD: Duration = Duration::from_secs(4);
const SLOWEST_PERIOD: Duration = Duration::from_secs(60);

/// The way in which a request has ended for its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestEnd {
    /// The service has responded, and not with a server's error.
    Answered,
    /// The service has sent a server's error, has broken the connection, or has not responded in time.
    ServerError,
    /// The client has given up before the response.
    Abandoned,
    /// The request could not be delivered to the service of its key's owner.
    Undelivered,
    /// The request was refused, because the service had too many already.
    Overloaded,
    /// The request was refused, because it had no key that could be read.
    Keyless,
}

impl RequestEnd {
    pub(in crate::peer) fn of_answer(has_failed: bool) -> Self {
        if has_failed { Self::ServerError } else { Self::Answered }
    }

    /// Counts one request that has ended in this way.
    pub fn add_to(self, counts: &mut RequestCounts) {
        match self {
            Self::Answered => {}
            Self::ServerError => counts.server_errors += 1,
            Self::Abandoned => counts.abandoned += 1,
            Self::Undelivered => counts.undelivered += 1,
            Self::Overloaded => counts.overloaded += 1,
            // Anyone can send such requests, so they must neither raise nor dilute the share of failures.
            Self::Keyless => return counts.keyless += 1,
        }
        counts.ended += 1;
        counts.failed += u64::from(self != Self::Answered);
    }
}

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
            self.previous = mem::take(&mut self.current);
            self.since = Some(now);
        }
    }
}

#[derive(Default)]
pub(in crate::peer) struct Counts {
    totals: RequestCounts,
    /// The number of requests by latency in microseconds, rounded up to four significant bits.
    latencies: Window<BTreeMap<u64, u64>>,
    slowest_success: Window<Duration>,
}

impl Counts {
    pub fn add(&mut self, end: RequestEnd, latency: Option<Duration>) {
        end.add_to(&mut self.totals);
        let Some(latency) = latency else { return };

        let micros = latency.as_micros().clamp(8, 1 << 31) as u64;
        let rounded = micros.next_multiple_of(1 << (micros.ilog2() - 3));
        *self.latencies.current.entry(rounded).or_default() += 1;
        if end == RequestEnd::Answered {
            self.slowest_success.current = self.slowest_success.current.max(latency);
        }
    }

    /// Returns the longest latency of a success in the last minute or two.
    pub fn slowest_success(&self) -> Duration {
        self.slowest_success.previous.max(self.slowest_success.current)
    }

    pub fn report(&mut self, now: Instant) -> Option<RequestCounts> {
        self.latencies.advance(now, LATENCY_PERIOD);
        self.slowest_success.advance(now, SLOWEST_PERIOD);

        (self.totals != RequestCounts::default()).then(|| RequestCounts {
            latency_p99_us: self.latency_p99_us(),
            ..self.totals
        })
    }

    fn latency_p99_us(&self) -> u32 {
        let mut latencies = Vec::from_iter(self.latencies.previous.iter().chain(&self.latencies.current));
        latencies.sort_unstable();
        let total: u64 = latencies.iter().map(|(_, count)| **count).sum();

        let mut slower = 0;
        let p99 = latencies.into_iter().rfind(|(_, count)| {
            slower += **count;
            slower > total / 100
        });
        p99.map_or(0, |(micros, _)| *micros as u32)
    }
}
