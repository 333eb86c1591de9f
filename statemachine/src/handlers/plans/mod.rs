//! Commands of the rebalancer.

mod advance;
mod create;
mod decide;
mod policy;
mod set_rebalancer;
mod steer;

pub use self::create::{PLANS_KEPT, PLANS_PENDING_MAX};
use super::require_found;
use crate::{
    PlanId, Rejection, View, check,
    rebalance::lifecycle,
    record::{Kind, Plan, PlanBody, PlanVerb},
};

/// Returns the plan if its state allows `verb`.
fn require_plan<'a>(view: &View<'a>, id: &PlanId, verb: PlanVerb) -> Result<(&'a Plan, &'a PlanBody), Rejection> {
    let both = view.mesh.plan(id).zip(view.mesh.plan_body(id));
    let (plan, body) = require_found(view, check::PLAN_EXISTS, both, Kind::Plan.as_str(), id.as_str())?;
    let state = plan.state;
    view.check(
        check::PLAN_STEP_ALLOWED,
        state.as_str(),
        verb.required_states(),
        verb.accepts(state),
        || Rejection::PlanTransition {
            plan: id.clone(),
            state,
            verb,
        },
    )?;
    Ok((plan, body))
}

/// Refuses to start a plan while an overlapping one executes, or while too many do.
fn check_none_executes(view: &View<'_>, body: &PlanBody) -> Result<(), Rejection> {
    let executing = || view.mesh.executing_plans();
    let running = executing()
        .find(|other| lifecycle::overlaps(view.mesh, other, body))
        .or_else(|| executing().nth(lifecycle::EXECUTING_MAX - 1))
        .map(|other| Rejection::PlanRunning { plan: other.id.clone() });
    view.check_result(check::NO_PLAN_EXECUTES, running.map_or(Ok(()), Err))
}
