//! Records the end of a move in the rebalance plan that began it.

use std::sync::Arc;

use crate::{
    Effects, EndMoveStep, Record, StepEnd, View,
    rebalance::{execute, lifecycle},
    record::{MoveFailure, Plan, PlanPurpose, SkipReason},
};

/// Adds the plan's progress to the effects of a step, if the step ends a move of a plan.
pub(super) fn with_plan_progress(view: &View<'_>, step: &EndMoveStep, mut effects: Effects) -> Effects {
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
        // The leader cancels a move whose target drains, stops or dies.
        Some(MoveFailure::Cancelled) if view.origin.is_internal() && view.mesh.feature_level() >= 4 => {
            plan.execution.skipped.insert(index, SkipReason::TargetUnavailable);
        }
        Some(failure) => drop(plan.execution.failed.insert(index, failure)),
        None => start_cooldown(view, &plan, &mut effects),
    }
    execute::finish_if_over(&mut plan, view.stamp);
    effects.and(lifecycle::store(view, vec![plan]))
}

/// Returns true if the effects of one move leave its shard no longer moving.
pub(in crate::handlers) fn has_ended(effects: &Effects) -> bool {
    effects
        .puts
        .iter()
        .any(|put| matches!(put, Record::Shard(shard) if shard.moving.is_none()))
}

/// Starts the cooldown of the shard that the effects switch. Fills start none.
pub(in crate::handlers) fn start_cooldown(view: &View<'_>, plan: &Plan, effects: &mut Effects) {
    for put in &mut effects.puts {
        if let (Record::Shard(shard), PlanPurpose::Load | PlanPurpose::Rollback) = (put, plan.purpose) {
            Arc::make_mut(shard).balanced_ms = Some(view.stamp.mesh_time_ms);
        }
    }
}
