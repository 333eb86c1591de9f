//! A namespace's own rules for the rebalancer.

use serde::{Deserialize, Serialize};

use super::Approvers;

/// A namespace's own rules for the rebalancer. [`Policy`](crate::rebalance::Policy) merges them with the mesh's settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalancePolicy {
    /// False if neither load nor newcomers move its shards.
    pub enabled: bool,
    /// Its own `rebalance.trigger`.
    pub trigger_percent: Option<u32>,
    /// Its own `rebalance.band`.
    pub band_percent: Option<u32>,
    /// Maximum number of its shards that one plan moves.
    pub plan_moves: Option<u32>,
    /// The approvers of a plan that moves its shards.
    pub approvals: Approvers,
    /// Cooldown of a shard after a move for load, in ms of mesh time.
    pub shard_rest_ms: u64,
    /// The healthy copies that a shard needs to move. A namespace without replicas needs none.
    pub healthy_copies_min: u32,
    /// The times at which load may move its shards, as a [`Window`](crate::rebalance::Window); empty for always.
    pub window: String,
}

impl Default for RebalancePolicy {
    fn default() -> Self {
        Self {
            enabled: true,
            trigger_percent: None,
            band_percent: None,
            plan_moves: None,
            approvals: Approvers::None,
            shard_rest_ms: 3_600_000,
            healthy_copies_min: 1,
            window: String::new(),
        }
    }
}

/// The value of `rebalance.mode` or `rebalance.newcomers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RebalanceMode {
    /// The controller makes no plans.
    Off,
    /// The controller makes plans, and an operator starts them.
    Propose,
    /// The controller makes and starts plans.
    Auto,
}

impl RebalanceMode {
    /// The names of the modes, in order.
    pub const WORDS: [&'static str; 3] = ["off", "propose", "auto"];

    /// Returns the mode that a setting's value stands for.
    #[must_use]
    pub const fn from_setting(value: u64) -> Self {
        match value {
            1 => Self::Propose,
            2 => Self::Auto,
            _ => Self::Off,
        }
    }

    /// Returns the mode's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        Self::WORDS[self as usize]
    }
}
