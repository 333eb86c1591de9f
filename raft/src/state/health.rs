//! Node health: local findings, and the alarms that the cluster has committed.
//!
//! A `CORRUPT` node does not vote, lead, serve or send snapshots, so that its state cannot spread. A node with
//! `NOSPACE` or `CLOCK` has a correct state. It keeps voting and appending, but leaves leadership to other nodes if
//! possible.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use statemachine::cluster::AlarmKind;
use statemachine::{ClusterState, NodeId};

use crate::state::publish::Publisher;

/// The space on the disk of a node's data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskSpace {
    /// Free bytes, excluding the node's reserve.
    pub free_bytes: u64,
    /// Minimum free bytes for accepting mutations.
    pub min_free_bytes: u64,
    /// True if space is low. Stays set until the free space is clearly above the mark.
    pub is_low: bool,
    /// True if the reserve is used up too, except for the space that compacting the history needs.
    pub is_exhausted: bool,
}

/// The growth of the history, and the time until it fills a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskForecast {
    /// The history's size on this node's disk.
    pub history_bytes: u64,
    /// Its recent growth, before compaction.
    pub bytes_per_day: u64,
    /// This node, or on the leader the member with the least free space.
    pub node: NodeId,
    /// The time until that node's disk is nearly full. `None` if the history stops growing before then.
    pub full_in: Option<Duration>,
}

/// A node's findings about itself and, on the leader, about its cluster.
#[derive(Debug, Default)]
pub struct Health(Mutex<Findings>);

#[derive(Debug, Default)]
struct Findings {
    disk: Option<DiskSpace>,
    forecast: Option<DiskForecast>,
    corrupt: Option<String>,
    divergence: Option<String>,
    api_stall_ms: u64,
}

impl Health {
    /// Returns the last disk measurement, or `None` before the first.
    pub fn disk(&self) -> Option<DiskSpace> {
        self.0.lock().disk
    }

    /// Records a disk measurement.
    pub fn set_disk(&self, space: DiskSpace) {
        self.0.lock().disk = Some(space);
    }

    /// Returns the last forecast, or `None` before the first.
    pub fn forecast(&self) -> Option<DiskForecast> {
        self.0.lock().forecast
    }

    /// Records a forecast.
    pub fn set_forecast(&self, forecast: DiskForecast) {
        self.0.lock().forecast = Some(forecast);
    }

    /// Records the time for which the threads that serve clients have had work, and finished none.
    pub fn set_api_stall(&self, stall: Duration) {
        self.0.lock().api_stall_ms = u64::try_from(stall.as_millis()).unwrap_or(u64::MAX);
    }

    pub(crate) fn api_stall_ms(&self) -> u64 {
        self.0.lock().api_stall_ms
    }

    /// Returns true if disk space is low.
    pub fn is_disk_low(&self) -> bool {
        self.disk().is_some_and(|disk| disk.is_low)
    }

    /// Returns a one-line description if this node found its own state corrupt. Never cleared while the process runs,
    /// because only reopening the stores checks them in full.
    pub fn corruption(&self) -> Option<String> {
        self.0.lock().corrupt.clone()
    }

    /// Marks the state as corrupt. Only the first description is kept.
    pub fn set_corrupt(&self, detail: String) {
        let mut findings = self.0.lock();
        if findings.corrupt.is_none() {
            tracing::error!(detail, "state corruption detected: this node stops serving");
            findings.corrupt = Some(detail);
        }
    }

    /// Returns a description if the voters disagree on the state. The leader then rejects mutations.
    pub fn divergence(&self) -> Option<String> {
        self.0.lock().divergence.clone()
    }

    /// Records or clears the voters' disagreement on the state, as seen by the leader.
    pub fn set_divergence(&self, detail: Option<String>) {
        let mut findings = self.0.lock();
        if let (None, Some(detail)) = (&findings.divergence, &detail) {
            tracing::error!(detail, "no majority agrees on the state: mutations are refused");
        }
        findings.divergence = detail;
    }
}

/// Combines local findings and cluster alarms about state corruption.
#[derive(Clone)]
pub(crate) struct Integrity {
    pub own: NodeId,
    pub health: Arc<Health>,
    pub publisher: Publisher,
}

impl Integrity {
    pub(crate) fn new(own: NodeId, publisher: Publisher) -> Self {
        Self {
            own,
            health: Arc::default(),
            publisher,
        }
    }

    /// Returns the reason if this node's state is corrupt, according to itself or to the cluster.
    pub(crate) fn corruption(&self) -> Option<String> {
        let from_alarm = || {
            let view = self.publisher.view();
            let mut alarms = view.state().cluster.alarms();
            let alarm = alarms.find(|(node, kind, _)| *node == self.own && *kind == AlarmKind::Corrupt);
            alarm.map(|(_, _, alarm)| alarm.detail.clone())
        };
        self.health.corruption().or_else(from_alarm)
    }

    /// Returns true if the cluster has raised `CORRUPT` for a node.
    pub(crate) fn is_corrupt(&self, node: NodeId) -> bool {
        let view = self.publisher.view();
        view.state().cluster.has_alarm(node, AlarmKind::Corrupt)
    }
}

/// Returns the committed alarm that makes a node unfit to lead, if any.
pub fn disqualifying_alarm(cluster: &ClusterState, node: NodeId) -> Option<AlarmKind> {
    [AlarmKind::Corrupt, AlarmKind::Clock, AlarmKind::NoSpace]
        .into_iter()
        .find(|kind| cluster.has_alarm(node, *kind))
}
