//! The planner's input beside the mesh and its load.

use std::collections::{BTreeMap, BTreeSet};

use crate::{NamespaceId, PeerId, record::ShardId};

/// The peers that a plan is made for. All other peers only give or take shards.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Goal {
    /// A load plan that an operator asked for: it brings every peer into its band.
    /// Peers beyond their trigger go first.
    #[default]
    Outliers,
    /// A load plan that brings these peers into their band.
    Due(BTreeSet<PeerId>),
    /// A plan that fills these peers to their fair share.
    Newcomers(BTreeSet<PeerId>),
}

/// A request for a plan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlanRequest {
    /// The peers that the plan is made for.
    pub goal: Goal,
    /// Limits the plan to the shards of one namespace.
    pub namespace: Option<NamespaceId>,
    /// Peers that must not receive shards, each with the mesh time at which that ends.
    pub avoided: BTreeMap<PeerId, u64>,
    /// Shards that must not move, because they wait after a failure or a crash.
    pub waiting: BTreeSet<ShardId>,
    /// Shards whose move has failed. A fill takes them only if no others will do.
    pub failed: BTreeSet<ShardId>,
    /// Mesh time, for cooldowns.
    pub now_ms: u64,
    /// Milliseconds since the Unix epoch, for maintenance windows.
    pub wall_ms: u64,
}
