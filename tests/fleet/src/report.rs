//! The report of a fleet.

use std::time::Duration;

use harness::ownership::Observations;
use serde::Serialize;

/// The results of a fleet's run so far.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// Number of peers.
    pub peers: u32,
    /// Number of running peers.
    pub running: u32,
    /// Number of shards.
    pub shards: u32,
    /// The fleet's running time, in ms.
    pub ran_ms: u64,
    /// Hand-overs per second, in thousandths.
    pub handed_over_milli_per_s: u64,
    /// The ownership checker's observations.
    #[serde(flatten)]
    pub seen: Observations,
}

impl Report {
    /// Creates a report from the observations made during `elapsed`.
    pub fn new(peers: u32, running: u32, shards: u32, elapsed: Duration, seen: Observations) -> Self {
        let ran_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        Self {
            peers,
            running,
            shards,
            ran_ms,
            handed_over_milli_per_s: seen.handed_over.saturating_mul(1_000_000) / ran_ms.max(1),
            seen,
        }
    }

    /// Returns true if there was no violation.
    pub fn passed(&self) -> bool {
        self.seen.violations == 0
    }
}
