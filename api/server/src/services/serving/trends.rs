//! Each service's last hour and request counters, in this node's memory.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::Duration,
};

use parking_lot::Mutex;
use proto::v1::service;
use serving::Traffic;
use statemachine::presence::RequestCounts;

use crate::wire::convert;

/// The number of label sets that a metric may have.
pub(super) const SERIES_MAX: usize = 200;
/// The label of everything that has no series of its own.
pub(super) const OTHER: &str = "_other";
/// A longer time without a sample may hide an outage.
pub(super) const GAP_MS: u64 = 8_000;
const MINUTE_MS: u64 = 60_000;
const MINUTES: u64 = 60;

/// The requests of a period.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Requests {
    counts: RequestCounts,
    period_ms: u64,
}

impl Requests {
    pub(super) fn recent(traffic: &Traffic) -> Self {
        Self {
            counts: traffic.recent,
            period_ms: traffic.window_ms,
        }
    }

    fn add(&mut self, other: Self) {
        self.counts = self.counts.plus(other.counts);
        self.period_ms += other.period_ms;
    }

    /// Returns the rates, unless the period is empty.
    pub(super) fn rates(self) -> Option<service::Traffic> {
        let counts = self.counts;
        let rate = |count: u64| count as f64 * 1e3 / self.period_ms as f64;
        let latency = Duration::from_micros(counts.latency_p99_us.into());
        let has_latency = counts.ended > 0 && !latency.is_zero();

        (self.period_ms > 0).then(|| service::Traffic {
            requests_per_second: rate(counts.ended),
            errors_per_second: rate(counts.failed),
            latency_p99: if has_latency { latency.try_into().ok() } else { None },
            server_errors_per_second: rate(counts.server_errors),
            abandoned_per_second: rate(counts.abandoned),
            undelivered_per_second: rate(counts.undelivered),
            overloaded_per_second: rate(counts.overloaded),
            keyless_per_second: rate(counts.keyless),
        })
    }
}

struct Minute {
    /// Minutes since 1970.
    number: u64,
    lowest_served: f64,
    has_gap: bool,
    requests: Requests,
}

#[derive(Default)]
struct Trend {
    minutes: VecDeque<Minute>,
    /// The leader's totals at the last sample.
    totals: RequestCounts,
}

impl Trend {
    /// Returns the requests since the last sample. The totals restart with each leadership.
    fn advance(&mut self, traffic: Option<&Traffic>, period_ms: u64) -> Option<Requests> {
        let before = std::mem::take(&mut self.totals);
        let traffic = traffic?;
        self.totals = traffic.total;

        let counts = RequestCounts {
            latency_p99_us: traffic.recent.latency_p99_us,
            ..traffic.total.since(before)
        };
        Some(Requests { counts, period_ms })
    }

    fn add(&mut self, sample: Minute) {
        if let Some(last) = self.minutes.back_mut() {
            last.has_gap |= sample.has_gap;
            if last.number == sample.number {
                last.lowest_served = last.lowest_served.min(sample.lowest_served);
                last.requests.add(sample.requests);
                return;
            }
        }
        // The wall clock may have been set back.
        self.minutes
            .retain(|old| old.number < sample.number && old.number + MINUTES > sample.number);
        self.minutes.push_back(sample);
    }
}

#[derive(Default)]
struct Samples {
    last_wall_ms: Option<u64>,
    services: BTreeMap<String, Trend>,
    /// By metric label. A count never changes its label, so that no series jumps.
    counters: BTreeMap<String, RequestCounts>,
}

/// The samples of all services.
#[derive(Default)]
pub(in crate::services) struct Trends(Mutex<Samples>);

impl Trends {
    /// Records each service's served share and traffic, and forgets the other services.
    pub(super) fn record<'a>(&self, wall_ms: u64, readings: impl Iterator<Item = (&'a str, f64, Option<&'a Traffic>)>) {
        let Samples {
            last_wall_ms,
            services,
            counters,
        } = &mut *self.0.lock();
        let period_ms = wall_ms.saturating_sub(last_wall_ms.replace(wall_ms).unwrap_or(wall_ms));
        let mut previous = std::mem::take(services);
        for (name, served, traffic) in readings {
            let (key, mut trend) = previous
                .remove_entry(name)
                .unwrap_or_else(|| (name.to_owned(), Trend::default()));
            let requests = trend.advance(traffic, period_ms);
            if let Some(requests) = requests {
                let has_room = counters.contains_key(name) || counters.len() < SERIES_MAX - 1;
                let label = if has_room { name } else { OTHER };
                let counter = counters.entry(label.to_owned()).or_default();
                *counter = counter.plus(requests.counts);
            }
            trend.add(Minute {
                number: wall_ms / MINUTE_MS,
                lowest_served: served,
                has_gap: period_ms > GAP_MS,
                requests: requests.unwrap_or_default(),
            });
            services.insert(key, trend);
        }
        counters.retain(|label, _| !previous.contains_key(label));
    }

    /// Records a service's share during a time without samples.
    pub(super) fn fill_gap(&self, name: &str, gap_ms: Range<u64>, served: f64) {
        let mut samples = self.0.lock();
        let now = samples.last_wall_ms.unwrap_or(0) / MINUTE_MS;
        let Some(Trend { minutes, .. }) = samples.services.get_mut(name) else {
            return;
        };
        let first = (gap_ms.start / MINUTE_MS).max(now.saturating_sub(MINUTES - 1));
        for number in first..=now.min(gap_ms.end / MINUTE_MS) {
            match minutes.binary_search_by_key(&number, |minute| minute.number) {
                Ok(index) => minutes[index].lowest_served = served.min(minutes[index].lowest_served),
                Err(index) => {
                    let minute = Minute {
                        number,
                        lowest_served: served,
                        has_gap: true,
                        requests: Requests::default(),
                    };
                    minutes.insert(index, minute);
                }
            }
        }
    }

    /// Returns a service's minutes. One with a gap is never shown as fully served.
    pub(super) fn last_hour(&self, name: &str) -> Vec<service::Sample> {
        let samples = self.0.lock();
        let minutes = samples.services.get(name).into_iter().flat_map(|trend| &trend.minutes);
        minutes
            .filter(|minute| !minute.has_gap || minute.lowest_served < 1.0)
            .map(|minute| service::Sample {
                at: Some(convert::time(minute.number * MINUTE_MS)),
                served: minute.lowest_served,
                traffic: minute.requests.rates(),
            })
            .collect()
    }

    /// Returns the requests that were reported while this process led, by metric label.
    pub(super) fn counters(&self) -> BTreeMap<String, RequestCounts> {
        self.0.lock().counters.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(ended: u64) -> Traffic {
        Traffic {
            total: RequestCounts {
                ended,
                ..RequestCounts::default()
            },
            ..Traffic::default()
        }
    }

    #[test]
    fn last_hour_keeps_the_lowest_share_and_omits_minutes_with_a_gap() {
        let trends = Trends::default();
        for second in (0..7_200).filter(|second| !(3_770..3_790).contains(second)) {
            let served = if second == 3_670 { 0.25 } else { 1.0 };
            trends.record(second * 1_000, [("a", served, Some(&traffic(second * 5)))].into_iter());
        }
        let hour = trends.last_hour("a");
        let shares = Vec::from_iter(hour.iter().map(|one| (one.at.unwrap().seconds / 60, one.served)));
        assert_eq!(shares[..3], [(60, 1.0), (61, 0.25), (64, 1.0)]);
        assert_eq!((hour.len(), hour[0].traffic.unwrap().requests_per_second), (58, 5.0));
        trends.fill_gap("a", 0..3_790_000, 0.5);
        let shares = Vec::from_iter(trends.last_hour("a").iter().map(|one| one.served));
        assert_eq!((shares.len(), &shares[..5]), (60, &[0.5, 0.25, 0.5, 0.5, 1.0][..]));
        trends.record(7_200_000, std::iter::empty());
        assert!(trends.last_hour("a").is_empty() && trends.counters().is_empty());
    }

    #[test]
    fn counters_are_bounded_and_continue_across_leaderships() {
        let (trends, names) = (
            Trends::default(),
            Vec::from_iter((100..399).map(|number| format!("s{number}"))),
        );
        for (total, counted) in [(Some(7), 7), (None, 7), (Some(2), 9), (Some(0), 9), (Some(3), 12)] {
            let traffic = total.map(traffic);
            trends.record(0, names.iter().map(|name| (name.as_str(), 1.0, traffic.as_ref())));
            let counters = trends.counters();
            assert_eq!(
                (counters.len(), counters["s100"].ended, counters[OTHER].ended),
                (SERIES_MAX, counted, 100 * counted)
            );
        }
    }
}
