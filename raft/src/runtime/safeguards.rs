//! Behaviours that keep a cluster writing through slow links, partitions and full disks, and a failover safe.
//!
//! A simulation can disable each of them, to check that it then detects the fault.

use std::sync::atomic::{AtomicU8, Ordering};

/// A behaviour that a simulation can disable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Safeguard {
    /// Heartbeats, leases and elections allow for the measured round trips.
    LatencyTolerance = 1,
    /// A leader steps down if no majority confirms it.
    StepDown = 2,
    /// Leadership is handed only to a voter that can lead at once.
    ReadySuccessor = 4,
    /// An emergency promotion waits until the active cluster's lease has expired.
    LeaseWait = 8,
    /// A planned failover takes effect only through a unit in the active cluster's log.
    LoggedHandOver = 16,
    /// A seeding keeps the units that it cuts off.
    TailExport = 32,
    /// Only the active cluster gives leases to peers.
    ActiveOnlyLeases = 64,
}

/// The safeguards of one node. All are enabled unless a simulation disables them.
#[derive(Debug, Default)]
pub(crate) struct Safeguards(AtomicU8);

impl Safeguards {
    /// Returns true if a safeguard is enabled.
    pub(crate) fn has(&self, safeguard: Safeguard) -> bool {
        self.0.load(Ordering::Relaxed) & safeguard as u8 == 0
    }

    /// Disables a safeguard until the process ends.
    #[cfg(feature = "simulation")]
    pub(crate) fn disable(&self, safeguard: Safeguard) {
        self.0.fetch_or(safeguard as u8, Ordering::Relaxed);
    }
}
