//! The agent's metrics. `docs/reference/metrics.md` lists them.

use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

pub(crate) struct Metrics {
    registry: Registry,
    pub local: Counter,
    pub forwarded: Counter,
    pub redirected: Counter,
    pub invalid: Counter,
    pub refused: Counter,
    pub failed: Counter,
    pub held: Counter,
    pub waiting: Gauge,
    pub duration: Histogram,
}

impl Metrics {
    pub fn new() -> Self {
        let requests = Family::<[(&str, &str); 1], Counter>::default();
        let outcomes = ["local", "forwarded", "redirected", "invalid", "refused", "failed"];
        let [local, forwarded, redirected, invalid, refused, failed] =
            outcomes.map(|outcome| requests.get_or_create_owned(&[("outcome", outcome)]));
        let (held, waiting) = (Counter::default(), Gauge::default());
        let duration = Histogram::new(exponential_buckets(0.000_5, 2.0, 16));
        let mut registry = Registry::with_prefix("meshkit_agent");
        registry.register("requests", "Requests, by outcome", requests);
        registry.register("held_requests", "Requests that had to wait for an owner", held.clone());
        registry.register(
            "waiting_requests",
            "Requests that wait for an owner now",
            waiting.clone(),
        );
        let help = "Time until the start of the response";
        registry.register("request_duration_seconds", help, duration.clone());
        Self {
            registry,
            local,
            forwarded,
            redirected,
            invalid,
            refused,
            failed,
            held,
            waiting,
            duration,
        }
    }

    pub fn encode(&self) -> String {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry).ok();
        text
    }
}
