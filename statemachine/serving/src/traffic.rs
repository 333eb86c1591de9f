//! Sums the requests that peers and proxies report, for each service.
//!
//! Each request is counted by one process: by its key's owner, or else by the peer or proxy that could not deliver it.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use statemachine::{
    MeshState, PeerId,
    presence::{HeartbeatState, ObstacleKind, RequestCounts},
    record::Peer,
};

/// The period that rates and shares cover.
const WINDOW_MS: u64 = 10_000;
/// A proxy reports at this interval while requests fail at it.
const PROXY_INTERVAL_MS: u64 = 1_000;
/// A service's proxies are forgotten after this time without a report.
const PROXIES_KEPT_MS: u64 = 3_600_000;

/// The requests of one service.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Traffic {
    /// The requests of this leadership.
    pub total: RequestCounts,
    /// The requests of the window. Their latency is that of the slowest peer.
    pub recent: RequestCounts,
    /// The length of the window, which ends now. It is never 0.
    pub window_ms: u64,
    /// The time and the place of the window's failed requests.
    pub failed: Option<Spread>,
    /// The time and the place at which at least half of the window's requests had no key.
    pub keyless: Option<Spread>,
}

/// The time and the place of one kind of request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spread {
    /// The source that has counted the most of them.
    pub worst: Source,
    /// All requests of that source in the window.
    pub at_worst: RequestCounts,
    /// From the age of the newest such request to that of the oldest, as far as the reports tell.
    ages_ms: Range<u64>,
}

impl Spread {
    /// Returns the time for which such requests have kept coming.
    #[must_use]
    pub fn lasted_ms(&self) -> u64 {
        self.ages_ms.end.saturating_sub(self.ages_ms.start)
    }
}

/// The sender of some counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// One peer.
    Peer(PeerId),
    /// All proxies of the service. They count only the requests that fail at them.
    Proxies {
        /// The key rules of the last proxy that refused a request without a key.
        keys: Vec<String>,
    },
}

/// The requests that ended between two reports.
#[derive(Debug)]
struct Step {
    time_ms: Range<u64>,
    counts: RequestCounts,
}

/// The recent steps of one source, oldest first.
#[derive(Debug, Default)]
struct Window(VecDeque<Step>);

impl Window {
    fn forget_old_steps(&mut self, now_ms: u64) {
        self.0.retain(|step| step.time_ms.end.abs_diff(now_ms) < WINDOW_MS);
    }

    fn add_to(&self, traffic: &mut Traffic, now_ms: u64, source: impl Fn() -> Source) {
        let steps = self.0.iter();
        let counts = steps.fold(RequestCounts::default(), |sum, step| step.counts.plus(sum));
        let latency_p99_us = self.0.back().map_or(0, |newest| newest.counts.latency_p99_us);
        let counts = RequestCounts {
            latency_p99_us,
            ..counts
        };
        traffic.recent = traffic.recent.plus(counts);

        if counts.failed > 0 {
            self.widen(&mut traffic.failed, |counts| counts.failed, source(), counts, now_ms);
        }
        if counts.keyless > 0 {
            self.widen(&mut traffic.keyless, prevailing_keyless, source(), counts, now_ms);
        }
    }

    /// Adds this window to the spread of the requests that `kind` selects. `counts` is the window's sum.
    fn widen(
        &self,
        spread: &mut Option<Spread>,
        kind: fn(&RequestCounts) -> u64,
        source: Source,
        counts: RequestCounts,
        now_ms: u64,
    ) {
        for step in self.0.iter().filter(|step| kind(&step.counts) > 0) {
            let newest_ms = now_ms.saturating_sub(step.time_ms.end);
            let oldest_ms = now_ms.saturating_sub(step.time_ms.start);
            let spread = spread.get_or_insert_with(|| Spread {
                worst: source.clone(),
                at_worst: counts,
                ages_ms: newest_ms..oldest_ms,
            });
            spread.ages_ms = spread.ages_ms.start.min(newest_ms)..spread.ages_ms.end.max(oldest_ms);
        }

        if let Some(spread) = spread
            && kind(&counts) > kind(&spread.at_worst)
        {
            spread.worst = source;
            spread.at_worst = counts;
        }
    }
}

/// Returns the number of requests without a key, or 0 if most requests had one. Browsers and scanners always send a
/// few, and those must not prolong a burst.
fn prevailing_keyless(counts: &RequestCounts) -> u64 {
    if counts.keyless >= counts.ended {
        counts.keyless
    } else {
        0
    }
}

/// The reports of one peer. Its times are mesh time.
#[derive(Debug, Default)]
struct Meter {
    service: String,
    /// The counts of the last heartbeat that was read, and its time.
    counts: RequestCounts,
    heard_ms: u64,
    window: Window,
    /// The time of the last report with a new success.
    answered_ms: u64,
    read_ms: u64,
}

/// The recent reports of all peers.
#[derive(Debug, Default)]
pub(crate) struct Meters {
    peers: BTreeMap<PeerId, Meter>,
    totals: BTreeMap<String, RequestCounts>,
}

impl Meters {
    /// Reads a peer's latest heartbeat. `began_ms` is the start of this leadership.
    pub fn read(&mut self, peer: &Peer, heartbeat: &HeartbeatState, began_ms: u64, now_ms: u64) {
        let (Some(joined), Some(counts)) = (&peer.joined, heartbeat.report.requests) else {
            return;
        };
        let meter = self.peers.entry(peer.id.clone()).or_insert_with(|| {
            // An earlier leader has had the requests of an old process. One may also join again after it has lost its lease.
            let mut obstacles = heartbeat.report.obstacles.iter();
            let is_old = joined.at.mesh_time_ms < began_ms || obstacles.any(|one| one.kind == ObstacleKind::NoLease);
            Meter {
                counts: if is_old { counts } else { RequestCounts::default() },
                heard_ms: heartbeat.last_ms,
                ..Meter::default()
            }
        });
        if meter.service != joined.service.as_str() {
            meter.service = joined.service.to_string();
            meter.window = Window::default();
        }
        meter.read_ms = now_ms;

        let before = std::mem::replace(&mut meter.counts, counts);
        let before_ms = std::mem::replace(&mut meter.heard_ms, heartbeat.last_ms);
        // Counts fall only if another process has taken the name.
        let is_new_process =
            counts.ended < before.ended || counts.failed < before.failed || counts.keyless < before.keyless;
        let mut rise = if is_new_process { counts } else { counts.since(before) };
        rise.failed = rise.failed.min(rise.ended);
        if rise.ended == 0 && rise.keyless == 0 {
            return;
        }

        if rise.ended > rise.failed {
            meter.answered_ms = heartbeat.last_ms;
        }
        meter.window.0.push_back(Step {
            time_ms: before_ms..heartbeat.last_ms,
            counts: rise,
        });
        let total = self.totals.entry(meter.service.clone()).or_default();
        *total = total.plus(rise);
    }

    /// Returns the time at which a peer last reported a successful request, or 0.
    pub fn answered_ms(&self, peer: &PeerId) -> u64 {
        self.peers.get(peer).map_or(0, |meter| meter.answered_ms)
    }

    /// Returns the traffic of each service, and forgets old reports.
    pub fn sum(&mut self, mesh: &MeshState, began_ms: u64, now_ms: u64) -> BTreeMap<String, Traffic> {
        self.totals.retain(|service, _| mesh.joined_count(service) > 0);
        self.peers.retain(|_, meter| meter.read_ms + WINDOW_MS > now_ms);

        let mut services = BTreeMap::<&str, Traffic>::new();
        for (service, total) in &self.totals {
            services.entry(service).or_default().total = *total;
        }
        for (id, meter) in &mut self.peers {
            let traffic = services.entry(&meter.service).or_default();
            meter.window.forget_old_steps(now_ms);
            meter.window.add_to(traffic, now_ms, || Source::Peer(id.clone()));
        }

        let window_ms = now_ms.saturating_sub(began_ms).clamp(1_000, WINDOW_MS);
        let complete = |(service, traffic): (&str, Traffic)| (service.to_owned(), Traffic { window_ms, ..traffic });
        services.into_iter().map(complete).collect()
    }
}

/// The reports of one service's proxies.
#[derive(Debug, Default)]
struct ProxyMeter {
    total: RequestCounts,
    window: Window,
    keys: Vec<String>,
    reported_ms: u64,
}

/// The recent reports of all proxies, by service. Its size does not depend on their number. Its times are wall time.
#[derive(Debug, Default)]
pub struct ProxyMeters(BTreeMap<String, ProxyMeter>);

impl ProxyMeters {
    /// Adds the requests that a proxy has counted since its last report. `keys` are the proxy's key rules.
    pub fn record(&mut self, service: &str, mut counts: RequestCounts, keys: Vec<String>, now_ms: u64) {
        counts.failed = counts.failed.min(counts.ended);
        let meter = self.0.entry(service.to_owned()).or_default();
        meter.total = meter.total.plus(counts);
        meter.reported_ms = now_ms;
        if counts.keyless > 0 {
            meter.keys = keys;
        }

        // All reports of one interval share a step.
        meter.window.forget_old_steps(now_ms);
        match meter.window.0.back_mut() {
            Some(step) if step.time_ms.end.abs_diff(now_ms) < PROXY_INTERVAL_MS / 2 => {
                step.counts = step.counts.plus(counts);
            }
            Some(_) | None => meter.window.0.push_back(Step {
                time_ms: now_ms.saturating_sub(PROXY_INTERVAL_MS)..now_ms,
                counts,
            }),
        }
    }

    /// Adds the proxies' requests to those of the peers, and forgets old reports.
    pub fn add_to(&mut self, services: &mut BTreeMap<String, Traffic>, now_ms: u64) {
        self.0
            .retain(|_, meter| meter.reported_ms.abs_diff(now_ms) < PROXIES_KEPT_MS);

        for (service, meter) in &mut self.0 {
            let traffic = services.entry(service.clone()).or_insert_with(|| Traffic {
                window_ms: WINDOW_MS,
                ..Traffic::default()
            });
            traffic.total = traffic.total.plus(meter.total);
            meter.window.forget_old_steps(now_ms);
            meter.window.add_to(traffic, now_ms, || Source::Proxies {
                keys: meter.keys.clone(),
            });
        }
    }
}
