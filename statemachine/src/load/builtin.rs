//! The built-in scorers.
//!
//! Count, load, backlog and the figures that an operator names add up over shards. Latency and error rate only lower a peer's fitness:
//! a peer that fails fast looks idle, and must not attract shards.

use std::sync::Arc;

use super::{FITNESS_FULL, Fleet, Scorer, loads::scale};
use crate::presence::{HotShard, Report};

/// Telemetry name of the 99th percentile of a peer's latency, in microseconds.
pub const LATENCY_P99_US: &str = "latency_p99_us";
/// Telemetry name of a peer's failed requests per thousand.
pub const ERRORS_PERMILLE: &str = "errors_permille";
/// Telemetry name of the work that is queued at a peer.
pub const BACKLOG: &str = "backlog";

pub(super) const COUNT: &str = "count";
pub(super) const LOAD: &str = "load";

/// Differences between smaller latencies are noise.
const USUAL_LATENCY_MIN_US: u64 = 100;
/// A higher error rate is never usual, even if most peers have it.
const USUAL_ERRORS_MAX_PERMILLE: u64 = 100;

pub(super) fn all() -> [Arc<dyn Scorer>; 5] {
    [
        Arc::new(ShardCount),
        Arc::new(ReportedLoad),
        Arc::new(TelemetryLoad::new(BACKLOG, BACKLOG)),
        Arc::new(Latency),
        Arc::new(ErrorRate),
    ]
}

struct ShardCount;

impl Scorer for ShardCount {
    fn name(&self) -> &str {
        COUNT
    }

    fn counts_shards(&self) -> bool {
        true
    }
}

struct ReportedLoad;

impl Scorer for ReportedLoad {
    fn name(&self) -> &str {
        LOAD
    }

    fn load(&self, report: &Report) -> Option<(u64, u64)> {
        (report.capacity > 0).then_some((report.load, report.capacity))
    }

    fn hottest(&self, report: &Report) -> Vec<HotShard> {
        report.hottest.clone()
    }

    fn uses_range_loads(&self) -> bool {
        true
    }
}

/// Takes one telemetry figure as a peer's load.
pub(super) struct TelemetryLoad {
    name: String,
    figure: String,
}

impl TelemetryLoad {
    pub fn new(name: &str, figure: &str) -> Self {
        Self {
            name: name.to_owned(),
            figure: figure.to_owned(),
        }
    }
}

impl Scorer for TelemetryLoad {
    fn name(&self) -> &str {
        &self.name
    }

    fn load(&self, report: &Report) -> Option<(u64, u64)> {
        Some((*report.telemetry.get(&self.figure)?, report.capacity))
    }
}

struct Latency;

impl Scorer for Latency {
    fn name(&self) -> &str {
        "latency"
    }

    fn fitness(&self, report: &Report, fleet: &Fleet<'_>) -> u64 {
        report.telemetry.get(LATENCY_P99_US).map_or(FITNESS_FULL, |latency| {
            // Idle peers report a latency of 0.
            let median = fleet.median(LATENCY_P99_US, 1).unwrap_or(*latency);
            fitness(*latency, median.max(USUAL_LATENCY_MIN_US))
        })
    }
}

struct ErrorRate;

impl Scorer for ErrorRate {
    fn name(&self) -> &str {
        "errors"
    }

    fn fitness(&self, report: &Report, fleet: &Fleet<'_>) -> u64 {
        report.telemetry.get(ERRORS_PERMILLE).map_or(FITNESS_FULL, |errors| {
            let median = fleet.median(ERRORS_PERMILLE, 0).unwrap_or(*errors);
            fitness(*errors, median.clamp(1, USUAL_ERRORS_MAX_PERMILLE))
        })
    }
}

/// Returns full fitness up to twice the usual value, half at four times, and so on.
fn fitness(value: u64, usual: u64) -> u64 {
    scale(2 * FITNESS_FULL, usual.into(), value.max(1).into()).min(FITNESS_FULL)
}
