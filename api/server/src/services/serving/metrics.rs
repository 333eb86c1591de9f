//! The leader's metrics for each service.

use std::{collections::BTreeMap, fmt, ops::Add as _, sync::Weak};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use serving::State;
use statemachine::presence::RequestCounts;

use super::{
    catalog::Catalog,
    trends::{OTHER, SERIES_MAX},
};
use crate::services::Api;

/// The labels of one series, and its value.
type Series<'a> = (Vec<(&'static str, &'a str)>, f64);

/// A counter of requests: its name, its help and its value.
type RequestCounter = (&'static str, &'static str, fn(&RequestCounts) -> u64);

const COUNTERS: [RequestCounter; 7] = [
    (
        "meshkit_service_requests",
        "Requests that a service's peers and proxies reported to this node",
        |counts| counts.ended,
    ),
    (
        "meshkit_service_requests_failed",
        "Reported requests that got a server's error, or no response in time",
        |counts| counts.failed,
    ),
    (
        "meshkit_service_requests_server_error",
        "Failed requests that the service answered with an error, broke off or left unanswered",
        |counts| counts.server_errors,
    ),
    (
        "meshkit_service_requests_abandoned",
        "Failed requests whose client gave up before the response",
        |counts| counts.abandoned,
    ),
    (
        "meshkit_service_requests_undelivered",
        "Failed requests that could not be delivered to the service of their key's owner",
        |counts| counts.undelivered,
    ),
    (
        "meshkit_service_requests_overloaded",
        "Failed requests that were refused because the service had too many already",
        |counts| counts.overloaded,
    ),
    (
        "meshkit_service_requests_keyless",
        "Requests that were refused because they had no readable key",
        |counts| counts.keyless,
    ),
];

#[derive(Debug)]
pub(super) struct Metrics(pub(super) Weak<Api>);

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(api) = self
            .0
            .upgrade()
            .filter(|api| api.core.is_leader() && !api.core.is_standby())
        else {
            return Ok(());
        };
        let view = api.core.handle.view();
        let catalog = api.catalog(&view.state().mesh);
        let gauges = [
            (
                "meshkit_service_keys_served_ratio",
                "The share of a namespace's keys that are known to be served",
                served(&catalog),
            ),
            (
                "meshkit_service_shards_unserved",
                "Shards that are unserved now, by cause",
                unserved(&catalog),
            ),
            ("meshkit_service_peers", "Joined peers, by health", peers(&catalog)),
            (
                "meshkit_service_latency_p99_seconds",
                "The 99th percentile of the response time of a service's slowest peer",
                latencies(&catalog),
            ),
            (
                "meshkit_service_awake_keys",
                "The keys that have a process now, if a service runs one for each key",
                awake_keys(&catalog),
            ),
        ];
        for (name, help, series) in gauges.into_iter().filter(|(_, _, series)| !series.is_empty()) {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (labels, value) in series {
                ConstGauge::new(value).encode(metric.encode_family(&labels)?)?;
            }
        }
        let counters = api.trends.counters();
        if counters.is_empty() {
            return Ok(());
        }
        for (name, help, count) in COUNTERS {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (service, counts) in &counters {
                ConstCounter::new(count(counts)).encode(metric.encode_family(&[("service", service.as_str())])?)?;
            }
        }
        Ok(())
    }
}

/// Keeps the first series, and merges the others under [`OTHER`]. Those keep their cause or health.
fn bound(mut series: Vec<Series<'_>>, merge: fn(f64, f64) -> f64) -> Vec<Series<'_>> {
    let mut others = BTreeMap::new();
    while series.len() + others.len() > SERIES_MAX
        && let Some((mut labels, value)) = series.pop()
    {
        for (_, label) in labels
            .iter_mut()
            .filter(|(name, _)| matches!(*name, "service" | "namespace"))
        {
            *label = OTHER;
        }
        others
            .entry(labels)
            .and_modify(|merged| *merged = merge(*merged, value))
            .or_insert(value);
    }
    series.extend(others);
    series
}

fn served<'a>(catalog: &Catalog<'a>) -> Vec<Series<'a>> {
    let mut series = Vec::from_iter(catalog.namespaces.values().flatten().map(|&one| {
        let labels = vec![("service", one.service_name()), ("namespace", one.id.as_str())];
        (labels, catalog.served_in(one, |_| true))
    }));
    series.sort_by(|one, other| one.1.total_cmp(&other.1));
    bound(series, f64::min)
}

fn unserved<'a>(catalog: &Catalog<'a>) -> Vec<Series<'a>> {
    let mut counts = BTreeMap::<_, f64>::new();
    for &namespace in catalog.namespaces.values().flatten() {
        for group in catalog.groups(namespace) {
            let labels = vec![
                ("service", namespace.service_name()),
                ("namespace", namespace.id.as_str()),
                ("cause", group.outage.cause.as_str()),
            ];
            let shards = match group.outage.state {
                State::Unserved => group.shards,
                State::Uncertain | State::Stopped => group.overdue,
            };
            *counts.entry(labels).or_default() += shards as f64;
        }
    }
    bound(highest_first(counts), f64::add)
}

fn peers<'a>(catalog: &Catalog<'a>) -> Vec<Series<'a>> {
    let mut services = Vec::from_iter(catalog.names().map(|name| (name, catalog.peers(name))));
    services.sort_by_key(|(_, peers)| peers.suspect + peers.dead == 0);
    let series = services.into_iter().flat_map(|(name, peers)| {
        let counts = [
            ("alive", peers.alive),
            ("starting", peers.starting),
            ("suspect", peers.suspect),
            ("dead", peers.dead),
            ("stopped", peers.stopped),
        ];
        let counts = counts
            .into_iter()
            .filter(|(health, count)| *count > 0 || *health == "alive");
        counts.map(move |(health, count)| (vec![("service", name), ("health", health)], f64::from(count)))
    });
    bound(series.collect(), f64::add)
}

fn latencies<'a>(catalog: &Catalog<'a>) -> Vec<Series<'a>> {
    let series = catalog.names().filter_map(|name| {
        let seconds = f64::from(catalog.traffic(name)?.recent.latency_p99_us) / 1e6;
        Some((vec![("service", name)], seconds))
    });
    bound(highest_first(series), f64::max)
}

/// A service whose keys all sleep keeps its series, because an autoscaler must see that 0.
fn awake_keys<'a>(catalog: &Catalog<'a>) -> Vec<Series<'a>> {
    let series = catalog
        .names()
        .filter_map(|name| Some((vec![("service", name)], catalog.awake_keys(name)? as f64)));
    bound(series.collect(), f64::add)
}

/// Sorts series by falling value, and drops those of 0.
fn highest_first<'a>(series: impl IntoIterator<Item = Series<'a>>) -> Vec<Series<'a>> {
    let mut series = Vec::from_iter(series.into_iter().filter(|(_, value)| *value > 0.0));
    series.sort_by(|one, other| other.1.total_cmp(&one.1));
    series
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_over_the_limit_are_merged_and_keep_their_health() {
        let names = Vec::from_iter((0..150).map(|number| format!("s{number}")));
        let series = names.iter().flat_map(|name| {
            ["alive", "dead"].map(|health| (vec![("service", name.as_str()), ("health", health)], 1.0))
        });
        let series = bound(series.collect(), |one, other| one + other);
        assert_eq!(series.len(), SERIES_MAX);
        assert_eq!(series[199], (vec![("service", OTHER), ("health", "dead")], 51.0));
    }
}
