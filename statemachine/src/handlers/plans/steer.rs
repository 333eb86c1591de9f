//! `rebalance.cancel`, `rebalance.pause`, `rebalance.resume`

use super::require_plan;
use crate::{
    CancelPlan, Effects, Event, Handler, PausePlan, PlanId, Rejection, ResumePlan, Rule, View, check,
    rebalance::{execute::with_time_counted, lifecycle},
    record::{Kind, PlanEnd, PlanState, PlanVerb, Staleness},
};

impl Handler for CancelPlan {
    fn action(&self) -> &'static str {
        "rebalance.cancel"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Plan, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PLAN_EXISTS, check::PLAN_STEP_ALLOWED]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (before, _) = require_plan(view, &self.id, PlanVerb::Cancel)?;
        let end = match (view.origin.is_internal(), before.state) {
            (true, PlanState::Pending) => PlanEnd::Stale(Staleness::Withdrawn),
            // If the plan was approved before the controller's withdrawal arrives, the approval wins.
            (true, _) | (false, PlanState::Cancelled) => return Ok(Effects::unchanged()),
            (false, _) => PlanEnd::Cancelled {
                actor: view.origin.actor.clone(),
                reason: view.origin.reason.clone(),
            },
        };
        let mut plan = with_time_counted(before, view.stamp);
        plan.finish(end, view.stamp);
        Ok(lifecycle::store(view, vec![plan]))
    }
}

impl Handler for PausePlan {
    fn action(&self) -> &'static str {
        "rebalance.pause"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Plan, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PLAN_EXISTS, check::PLAN_STEP_ALLOWED]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        set_paused(view, &self.id, true)
    }
}

impl Handler for ResumePlan {
    fn action(&self) -> &'static str {
        "rebalance.resume"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Plan, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PLAN_EXISTS, check::PLAN_STEP_ALLOWED]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        set_paused(view, &self.id, false)
    }
}

fn set_paused(view: &View<'_>, id: &PlanId, paused: bool) -> Result<Effects, Rejection> {
    let (verb, event) = match paused {
        true => (PlanVerb::Pause, Event::PlanPaused(id.clone())),
        false => (PlanVerb::Resume, Event::PlanResumed(id.clone())),
    };
    let (before, _) = require_plan(view, id, verb)?;
    if before.paused == paused {
        return Ok(Effects::unchanged());
    }
    let mut plan = with_time_counted(before, view.stamp);
    (plan.paused, plan.throttled) = (paused, None);
    plan.execution.progressed_ms = view.stamp.mesh_time_ms;
    Ok(lifecycle::store(view, vec![plan]).event(event))
}
