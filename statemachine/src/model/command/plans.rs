//! Commands for the rebalancer and its plans.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    NamespaceId, PeerId, PlanId,
    model::kinds::{Findings, Guardrail, PlanBody, PlanPurpose, RebalancerState, Scope},
};

/// Stores a plan that the leader's planner made. In mode `auto`, a plan of the controller starts at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatePlan {
    /// Its goal. Rollbacks are made by [`RollbackPlan`].
    pub purpose: PlanPurpose,
    /// The namespace that it was requested for; none for the whole mesh.
    pub namespace: Option<NamespaceId>,
    /// Its moves.
    pub body: PlanBody,
}

/// Makes a pending plan that undoes an ended one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackPlan {
    /// The plan to undo.
    pub id: PlanId,
}

/// Approves a pending plan. The last approval that it needs starts it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovePlan {
    /// The plan.
    pub id: PlanId,
    /// The approver's scope.
    pub scope: Scope,
}

/// Rejects a pending plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectPlan {
    /// The plan.
    pub id: PlanId,
    /// The caller's scope.
    pub scope: Scope,
}

/// Ends a pending or executing plan. Moves in flight finish. From the controller, it withdraws a pending plan as stale.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelPlan {
    /// The plan.
    pub id: PlanId,
}

/// Stops an executing plan from beginning more moves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausePlan {
    /// The plan.
    pub id: PlanId,
}

/// Resumes a paused plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumePlan {
    /// The plan.
    pub id: PlanId,
}

/// Begins the next moves of an executing plan.
///
/// It names no move: apply takes them from the plan's body. A repeated or late command cannot double or add a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvancePlan {
    /// The plan.
    pub id: PlanId,
    /// The incident that keeps new moves from beginning, as the leader sees it.
    pub throttle: Option<Guardrail>,
    /// Peers that the leader finds busy, unhealthy, stopping or in backoff. Moves to them are skipped.
    pub unfit: BTreeSet<PeerId>,
}

/// Marks pending plans as stale, and settles moves of ended plans whose shards were deleted.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpirePlans {
    /// Peers that take no shards by their latest report. Pending moves to them count as invalid.
    pub unfit: BTreeSet<PeerId>,
}

/// Stores the controller's state and findings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRebalancer {
    /// The version of the record that the controller read; 0 if there was none. If it has changed since, nothing happens.
    pub version: u64,
    /// The next state. A pending or executing plan overrides it, and only the end of a plan leads to completed or failed.
    pub state: RebalancerState,
    /// The findings.
    pub findings: Findings,
}
