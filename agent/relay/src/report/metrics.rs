//! The agent's metrics. `docs/reference/metrics.md` lists them.

use std::{borrow::Cow, sync::OnceLock, time::Duration};

use http::StatusCode;
use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::{ConstGauge, Gauge},
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

use super::record::{Cause, Disposition, Source, Stage};

/// A higher status counts as this one.
const STATUS_MAX: u16 = 599;

type Counters = Family<[(&'static str, &'static str); 1], Counter>;

/// The metrics of a relay, and of the processes behind it.
pub struct Metrics {
    requests: Counters,
    responses: Family<[(&'static str, String); 2], Counter>,
    /// The series of these two families, so that a request takes no lock.
    by_disposition: [Counter; Disposition::ALL.len()],
    by_status: Vec<[OnceLock<Counter>; Source::ALL.len()]>,
    failures: Counters,
    abandoned: Counters,
    pub(crate) held: Counter,
    pub(crate) waiting: Gauge,
    /// The keys that have a process now.
    pub awake_keys: Gauge,
    /// The processes that were started for a key.
    pub key_starts: Counter,
    /// The processes of a key that have failed.
    pub key_failures: Counter,
    /// The time to store a key's changes.
    pub sync_duration: Histogram,
    /// The failed attempts to store or fetch a key's folder.
    pub sync_failures: Counter,
    pub(super) duration: Histogram,
    pub(super) dropped_lines: Counter,
}

/// The values that are read at a scrape. All are 0 in a proxy.
#[derive(Default)]
pub(super) struct Readings {
    pub requests: usize,
    pub streams: usize,
    pub lease_left: Duration,
    pub lease_lost: Duration,
    pub blocker_age: Duration,
}

impl Metrics {
    pub(super) fn new() -> Self {
        let requests = Counters::default();
        let metrics = Self {
            by_disposition: Disposition::ALL.map(|one| requests.get_or_create_owned(&[("outcome", one.name())])),
            by_status: vec![Default::default(); usize::from(STATUS_MAX) + 1],
            requests,
            responses: Family::default(),
            failures: Family::default(),
            abandoned: Family::default(),
            held: Counter::default(),
            waiting: Gauge::default(),
            awake_keys: Gauge::default(),
            key_starts: Counter::default(),
            key_failures: Counter::default(),
            sync_duration: Histogram::new(exponential_buckets(0.001, 2.0, 16)),
            sync_failures: Counter::default(),
            duration: Histogram::new(exponential_buckets(0.000_5, 2.0, 16)),
            dropped_lines: Counter::default(),
        };
        // A rate misses the first increase of a series that did not exist.
        for cause in Cause::ALL.into_iter().filter(|cause| cause.is_failure()) {
            metrics.failures(cause);
        }
        for stage in Stage::ALL {
            metrics.abandoned(stage);
        }
        metrics.responses(Source::Service, StatusCode::OK);
        metrics
    }

    pub(super) fn requests(&self, disposition: Disposition) -> &Counter {
        &self.by_disposition[disposition as usize]
    }

    pub(super) fn responses(&self, source: Source, status: StatusCode) -> &Counter {
        let status = status.as_u16().min(STATUS_MAX);
        self.by_status[usize::from(status)][source as usize].get_or_init(|| {
            let labels = [("source", source.name().to_owned()), ("status", status.to_string())];
            self.responses.get_or_create_owned(&labels)
        })
    }

    pub(super) fn failures(&self, cause: Cause) -> Counter {
        self.failures.get_or_create_owned(&[("cause", cause.name())])
    }

    pub(super) fn abandoned(&self, stage: Stage) -> Counter {
        self.abandoned.get_or_create_owned(&[("stage", stage.name())])
    }

    pub(super) fn encode(&self, service: &str, namespace: &str, now: &Readings) -> String {
        let labels = [("service", service), ("namespace", namespace)];
        let labels = labels.map(|(name, value)| (Cow::from(name), Cow::from(value.to_owned())));
        let mut root = Registry::with_prefix("meshkit_agent");
        let registry = root.sub_registry_with_labels(labels.into_iter());
        let count = |number: usize| ConstGauge::new(number as i64);
        let seconds = |time: Duration| ConstGauge::new(time.as_secs_f64());
        registry.register("requests", "Requests, by outcome", self.requests.clone());
        registry.register(
            "responses",
            "Responses, by sender and HTTP status",
            self.responses.clone(),
        );
        registry.register("failures", "Requests that failed here, by cause", self.failures.clone());
        let help = "Requests whose client left before the response";
        registry.register("abandoned_requests", help, self.abandoned.clone());
        let help = "Requests that had to wait for an owner";
        registry.register("held_requests", help, self.held.clone());
        let help = "Requests that wait for an owner now";
        registry.register("waiting_requests", help, self.waiting.clone());
        let help = "Requests that the service works on now";
        registry.register("running_requests", help, count(now.requests));
        registry.register("open_streams", "Streams that the service has open", count(now.streams));
        let help = "Keys that have a process of their own now";
        registry.register("awake_keys", help, self.awake_keys.clone());
        let help = "Processes that were started for a key";
        registry.register("key_starts", help, self.key_starts.clone());
        let help = "Processes of a key that have failed to start, to run or to stop";
        registry.register("key_failures", help, self.key_failures.clone());
        let help = "Time to store a key's commits";
        registry.register("sync_duration_seconds", help, self.sync_duration.clone());
        let help = "Failed attempts to store or fetch a key's folder";
        registry.register("sync_failures", help, self.sync_failures.clone());
        let help = "Time until the start of the response";
        registry.register("request_duration_seconds", help, self.duration.clone());
        let help = "Time until the lease expires";
        registry.register("lease_remaining_seconds", help, seconds(now.lease_left));
        let help = "Time since the lease was lost, or else 0";
        registry.register("lease_lost_seconds", help, seconds(now.lease_lost));
        let help = "Age of the oldest request that a move waits for, or else 0";
        registry.register("move_blocker_seconds", help, seconds(now.blocker_age));
        let help = "Lines that the access log has lost";
        registry.register("access_log_dropped", help, self.dropped_lines.clone());
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &root).ok();
        text
    }
}
