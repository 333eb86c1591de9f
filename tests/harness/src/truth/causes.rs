//! The causes that `mesh why` may give for each class of fault.

use std::{ops::Range, time::Duration};

/// An outage can begin this long after its fault has ended, as while a peer waits to reconnect.
const AFTERMATH: Duration = Duration::from_secs(10);

/// Faults that look alike to the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultClass {
    /// A peer's process is killed.
    Death,
    /// A peer is paused or cut off.
    Silence,
    /// A peer does not learn of changes.
    StaleView,
    /// A peer's application fails or blocks.
    Application,
    /// A peer leaves, or an operator moves shards.
    HandOver,
    /// An operator disables shards. That counts from the proposal, which a later leader may commit.
    Disabling,
    /// Nodes fail.
    ControlPlane,
    /// Any link may fail.
    Network,
    /// The mesh continues from an older state.
    Rollback,
}

impl FaultClass {
    pub(super) fn may_replace_leader(self) -> bool {
        matches!(self, Self::ControlPlane | Self::Network | Self::Rollback)
    }

    pub(super) fn causes(self) -> &'static [&'static str] {
        match self {
            Self::Death => &["owner_crashed", "crash_loop", "owner_silent"],
            Self::Silence => &["owner_silent", "lease_expired", "owner_unreachable", "service_stalled"],
            // A peer counts as silent once its view has lacked the loss of a shard for one lease.
            Self::StaleView => &["lease_expired", "starting", "moving", "owner_silent"],
            Self::Application => &[
                "starting",
                "start_failed",
                "requests_fail",
                "service_stalled",
                "moving",
                "owner_crashed",
                "crash_loop",
            ],
            Self::HandOver => &["moving", "owner_left", "no_owner"],
            Self::Disabling => &["disabled", "moving", "no_owner"],
            Self::ControlPlane => &["control_plane_down"],
            Self::Network => &["control_plane_down", "owner_silent", "lease_expired"],
            Self::Rollback => &["leases_paused", "rolled_back", "control_plane_down"],
        }
    }
}

/// One injected fault.
#[derive(Debug, Clone)]
pub struct Injection {
    /// Its name and its victim.
    pub name: String,
    /// Its class.
    pub class: FaultClass,
    /// The victim's service; `None` if it can affect all services.
    pub service: Option<String>,
    /// The time from its beginning to its end.
    pub during: Range<Duration>,
}

impl Injection {
    pub(super) fn effect(&self) -> Range<Duration> {
        self.during.start..self.during.end.saturating_add(AFTERMATH)
    }
}
