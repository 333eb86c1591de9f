//! Derives a peer's error rate and latency from its requests.
//!
//! The leader withholds shards from a peer whose figures are a few times its pool's. So they show only trouble that
//! is large, lasts, and affects most keys. A bad key would be as bad on any other peer.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

/// Keys are judged in this many groups, which bounds the memory.
const GROUPS: u64 = 64;
/// A figure holds for more than half of the groups with requests, and for at least this many.
const GROUPS_MIN: usize = 3;
const PERIOD_MIN: Duration = Duration::from_secs(2);
/// After this time with too few keys there are no figures, so that an idle peer gets another chance.
const PERIOD_MAX: Duration = Duration::from_secs(60);
/// A shorter latency is rounded up to this.
const LATENCY_MIN_US: u64 = 50_000;
/// A lower error rate is rounded down to 0.
const ERRORS_MIN_PERMILLE: u64 = 100;

/// The requests for one group of keys in one period.
#[derive(Default)]
struct Group {
    requests: u64,
    failures: u64,
    /// The number of slow requests by latency in microseconds, rounded up to four significant bits.
    slow: BTreeMap<u64, u64>,
}

impl Group {
    fn add(&mut self, latency: Duration, has_failed: Option<bool>) {
        let micros = latency.as_micros() as u64;
        let is_slow = micros > LATENCY_MIN_US;
        if is_slow {
            let rounded = micros.next_multiple_of(1 << (micros.ilog2() - 3));
            *self.slow.entry(rounded).or_default() += 1;
        }
        self.requests += u64::from(is_slow || has_failed.is_some());
        self.failures += u64::from(has_failed == Some(true));
    }

    fn errors_permille(&self) -> u64 {
        let permille = self.failures * 1_000 / self.requests;
        if permille < ERRORS_MIN_PERMILLE { 0 } else { permille }
    }

    fn latency_p99_us(&self) -> u64 {
        let mut slower = 0;
        let found = self.slow.iter().rev().find(|(_, count)| {
            slower += **count;
            slower > self.requests / 100
        });
        found.map_or(LATENCY_MIN_US, |(micros, _)| *micros)
    }
}

/// The outcomes of recent requests.
#[derive(Default)]
pub(super) struct Outcomes {
    groups: BTreeMap<u64, Group>,
    since: Option<Instant>,
    /// The error rate and the latency of the last two periods.
    periods: [Option<[u64; 2]>; 2],
}

impl Outcomes {
    /// Adds a request. `has_failed` is `None` if it has had no response.
    pub(super) fn add(&mut self, hash: u64, latency: Duration, has_failed: Option<bool>) {
        self.groups.entry(hash % GROUPS).or_default().add(latency, has_failed);
    }

    /// Returns the errors per thousand and the latency in microseconds: of each, the lower in the last two periods.
    ///
    /// `waiting` has the key's hash and the start of each unanswered request.
    pub(super) fn sample(&mut self, now: Instant, waiting: impl Iterator<Item = (u64, Instant)>) -> Option<[u64; 2]> {
        let elapsed = now - *self.since.get_or_insert(now);
        if elapsed >= PERIOD_MIN {
            for (hash, began) in waiting {
                self.add(hash, now - began, None);
            }
            self.groups.retain(|_, group| group.requests > 0);
            let groups = &self.groups;
            let of_most = |figure: fn(&Group) -> u64| {
                let mut figures = Vec::from_iter(groups.values().map(figure));
                figures.sort_unstable();
                figures.into_iter().nth_back((groups.len() / 2).max(GROUPS_MIN - 1))
            };
            let figures = of_most(Group::errors_permille).zip(of_most(Group::latency_p99_us));
            if figures.is_some() || elapsed >= PERIOD_MAX {
                self.groups.clear();
                (self.since, self.periods) = (Some(now), [self.periods[1], figures.map(Into::into)]);
            }
        }
        let (earlier, later) = (self.periods[0]?, self.periods[1]?);
        Some([earlier[0].min(later[0]), earlier[1].min(later[1])])
    }
}
