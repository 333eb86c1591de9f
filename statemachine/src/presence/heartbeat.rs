//! The leader's record of a peer's heartbeats.

use std::{mem, sync::Arc};

use super::{ranges::RangeReport, report::Report};
use crate::{PeerId, Revision};

/// A peer's heartbeat state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatState {
    /// Mesh time of the latest heartbeat.
    pub last_ms: u64,
    /// The latest report.
    pub report: Report,
    /// The latest load by range, unless it is outdated.
    pub ranges: Option<Arc<RangeReport>>,
    /// Mesh time of its first heartbeat to this leader, or of its first after it was about to stop.
    pub ready_since_ms: u64,
    /// True if `ready_since_ms` is a return after it was about to stop.
    pub returned: bool,
    /// Number of consecutive timely heartbeats. Heartbeats that arrive faster than the shortest interval count as one.
    pub steady: u32,
    /// Mesh time of the last counted heartbeat.
    pub(super) counted_ms: u64,
    /// The sender's [`super::ReplicatedHealth::joined`].
    pub(super) joined: Option<Revision>,
    /// The mesh time at which the last renewed lease ends.
    pub(super) leased_until_ms: u64,
}

impl HeartbeatState {
    /// Returns a peer's first heartbeat.
    #[must_use]
    pub fn new(last_ms: u64, mut report: Report) -> Self {
        Self {
            last_ms,
            ranges: RangeReport::next(None, mem::take(&mut report.range_loads), report.load, last_ms),
            report,
            ready_since_ms: last_ms,
            returned: false,
            steady: 1,
            counted_ms: last_ms,
            joined: None,
            leased_until_ms: 0,
        }
    }
}

/// The latest heartbeat that this leader has received from each peer. A clone shares the entries, and copies none.
pub type Reports = imbl::OrdMap<PeerId, Arc<HeartbeatState>>;
