//! `rebalance.advance`, `rebalance.expire`, and the end of a plan's move.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    Effects, EndMoveStep, Handler, MeshState, Origin, PeerId, PlanId, Record, Rejection, Stamp, StepEnd, View,
    handlers::move_shards::begin_move,
    rebalance::{execute, lifecycle},
    record::{Guardrail, Kind, MoveCause, MoveFailure, Plan, PlanEnd, PlanPurpose},
};

/// Begins the next moves of an executing plan.
///
/// It names no move: apply takes them from the plan's body. A repeated or late command cannot double or add a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvancePlan {
    /// The plan.
    pub id: PlanId,
    /// The incident that keeps new moves from beginning, as the leader sees it.
    pub throttle: Option<Guardrail>,
    /// Peers that the leader finds busy, unhealthy or stopping. Moves to them are skipped.
    pub unfit: BTreeSet<PeerId>,
}

/// Marks pending plans as stale, and settles moves of ended plans whose shards were deleted.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpirePlans {
    /// Peers that take no shards by their latest report. Pending moves to them count as invalid.
    pub unfit: BTreeSet<PeerId>,
}

impl AdvancePlan {
    /// Returns true if the command would change anything at this time.
    #[must_use]
    pub fn would_change(&self, mesh: &MeshState, now: Stamp) -> bool {
        self.step(mesh, now).is_some()
    }

    fn step<'a>(&self, mesh: &'a MeshState, now: Stamp) -> Option<execute::Advance<'a>> {
        execute::advance(mesh, mesh.plan(&self.id)?, self.throttle.as_ref(), &self.unfit, now)
    }
}

impl Handler for AdvancePlan {
    fn action(&self) -> &'static str {
        "rebalance.advance"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Plan, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let Some(step) = self.step(view.mesh, view.stamp) else {
            return Ok(Effects::unchanged());
        };
        let mut plan = step.plan;
        // The moves carry the plan's requester and ticket.
        let origin = Origin {
            actor: plan.requester().unwrap_or(&plan.actor).to_owned(),
            ticket: plan.ticket.clone(),
            ..view.origin.clone()
        };
        let as_requester = View {
            origin: &origin,
            ..*view
        };
        let mut effects = Effects::default();
        for (index, shard, to) in step.begin {
            let mut begun = begin_move(&as_requester, shard, to, MoveCause::Balanced, None);
            // A move between peers that send no heartbeats switches at once.
            if has_ended(&begun) {
                plan.execution.running.remove(&index);
                start_cooldown(view, &plan, &mut begun);
            }
            effects = effects.and(begun);
        }
        plan.execution.width = execute::estimate_concurrency(view.mesh, &plan);
        execute::finish_if_over(&mut plan, view.stamp);
        Ok(effects.and(lifecycle::store(view, vec![plan])))
    }
}

/// Adds the plan's progress to the effects of a step, if the step ends a move of a plan.
pub(in crate::handlers) fn with_plan_progress(view: &View<'_>, step: &EndMoveStep, mut effects: Effects) -> Effects {
    let owner = view.mesh.plans_before(None).find_map(|plan| {
        let (index, _) = execute::in_flight(view.mesh, plan).find(|(_, planned)| planned.shard == step.id)?;
        Some((plan, index))
    });
    let Some((before, index)) = owner.filter(|_| has_ended(&effects)) else {
        return effects;
    };
    let failure = match step.end {
        StepEnd::Acknowledged | StepEnd::LeaseOver => None,
        StepEnd::Cancelled if step.by.is_some() => Some(MoveFailure::Refused),
        StepEnd::Cancelled => Some(MoveFailure::Cancelled),
        StepEnd::TimedOut => Some(MoveFailure::TimedOut),
    };
    let mut plan = execute::with_time_counted(before, view.stamp);
    plan.execution.running.remove(&index);
    plan.execution.progressed_ms = view.stamp.mesh_time_ms;
    match failure {
        Some(failure) => drop(plan.execution.failed.insert(index, failure)),
        None => start_cooldown(view, &plan, &mut effects),
    }
    execute::finish_if_over(&mut plan, view.stamp);
    effects.and(lifecycle::store(view, vec![plan]))
}

/// Returns true if the effects of one move leave its shard no longer moving.
fn has_ended(effects: &Effects) -> bool {
    effects
        .puts
        .iter()
        .any(|put| matches!(put, Record::Shard(shard) if shard.moving.is_none()))
}

/// Starts the cooldown of the shard that the effects switch. Fills start none.
fn start_cooldown(view: &View<'_>, plan: &Plan, effects: &mut Effects) {
    for put in &mut effects.puts {
        if let (Record::Shard(shard), PlanPurpose::Load | PlanPurpose::Rollback) = (put, plan.purpose) {
            Arc::make_mut(shard).balanced_ms = Some(view.stamp.mesh_time_ms);
        }
    }
}

impl ExpirePlans {
    /// Returns true if the command would change anything at this time.
    #[must_use]
    pub fn is_due(&self, mesh: &MeshState, now: Stamp) -> bool {
        plans_to_expire(mesh, &self.unfit, now).next().is_some()
    }
}

impl Handler for ExpirePlans {
    fn action(&self) -> &'static str {
        "rebalance.expire"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        Ok(lifecycle::store(
            view,
            plans_to_expire(view.mesh, &self.unfit, view.stamp).collect(),
        ))
    }
}

/// Returns the heads that [`ExpirePlans`] changes. Heads of started plans can be large, so it takes one of them at a time.
fn plans_to_expire(mesh: &MeshState, unfit: &BTreeSet<PeerId>, now: Stamp) -> impl Iterator<Item = Plan> {
    let stale = mesh.pending_plans().filter_map(move |plan| {
        let why = lifecycle::staleness(mesh, plan, unfit, now)?;
        let mut plan = plan.clone();
        plan.finish(PlanEnd::Stale(why), now);
        Some(plan)
    });
    let mut unsettled = mesh
        .plans()
        .find(|plan| plan.state.has_ended() && !execute::lost_moves(mesh, plan).is_empty())
        .cloned();
    if let Some(plan) = &mut unsettled {
        execute::cancel_lost_moves(mesh, plan);
    }
    stale.chain(unsettled)
}
