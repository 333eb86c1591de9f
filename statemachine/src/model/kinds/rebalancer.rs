//! The replicated state of the rebalancer's controller.

use serde::{Deserialize, Serialize};

use super::{Guardrail, Meta};
use crate::{PeerId, PlanId, Stamp};

/// The state of the controller.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RebalancerState {
    /// No peer is beyond the trigger.
    #[default]
    Steady,
    /// A peer is beyond the trigger, and its hold time runs.
    Investigating,
    /// A peer is due, and its running moves finish.
    Draining,
    /// A plan waits for approval.
    PlanPending,
    /// A plan executes.
    Executing,
    /// The last plan completed.
    Completed,
    /// The last plan failed.
    Failed,
}

impl RebalancerState {
    /// Every state.
    pub const ALL: [Self; 7] = [
        Self::Steady,
        Self::Investigating,
        Self::Draining,
        Self::PlanPending,
        Self::Executing,
        Self::Completed,
        Self::Failed,
    ];

    /// Returns the state's name in the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::Investigating => "investigating",
            Self::Draining => "draining",
            Self::PlanPending => "planPending",
            Self::Executing => "executing",
            Self::Completed => "completed",
            Self::Failed => "failed",
        }
    }
}

/// A peer outside its band.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outlier {
    /// The peer.
    pub peer: PeerId,
    /// Its load in percent of its fair share.
    pub percent: u32,
    /// The time at which it left its band.
    pub since: Stamp,
    /// True if it has been beyond the trigger for the hold time.
    pub due: bool,
}

/// A peer that joined or returned, and is below its share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    /// The peer.
    pub peer: PeerId,
    /// Mesh time at which its ramp began.
    pub since_ms: u64,
}

/// The controller's findings about the fleet.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The peers farthest outside their band.
    pub outside: Vec<Outlier>,
    /// The number of all peers outside their band.
    pub outside_count: u32,
    /// The rules that keep shards from moving.
    pub guardrails: Vec<Guardrail>,
    /// The peers that are being filled.
    pub newcomers: Vec<Newcomer>,
}

impl Findings {
    /// Maximum number of entries in `outside`.
    pub const OUTSIDE_MAX: usize = 100;
    /// Maximum number of entries in `guardrails`.
    pub const GUARDRAILS_MAX: usize = 50;
    /// Maximum number of entries in `newcomers`.
    pub const NEWCOMERS_MAX: usize = 500;
}

/// The one record of the controller. A mesh without it is steady.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalancer {
    /// The controller's state.
    pub state: RebalancerState,
    /// The time at which it entered the state.
    pub since: Stamp,
    /// The plan that is pending, executing, or has just ended.
    pub plan: Option<PlanId>,
    /// The controller's findings.
    pub findings: Findings,
    /// The record's version and timestamps.
    pub meta: Meta,
}

impl Rebalancer {
    /// The id of the singleton record.
    pub const ID: &str = "mesh";
}
