//! Waits that follow from earlier plans. They are read from the replicated plans, so they survive a change of leader.

use std::collections::BTreeMap;

use super::Observation;
use crate::{
    MeshState, PeerId,
    record::{Guardrail, GuardrailRule, Plan, PlanBody, PlanPurpose, PlanState},
};

/// The shortest rest after a plan that failed or that an operator stopped, even if `rebalance.rest` is shorter.
const REST_AFTER_STOP_MS: u64 = 60_000;
/// A plan's prediction is compared with the reports for this long.
const RELIEFS_KEPT_MS: u64 = 86_400_000;

/// Returns the rest that follows an ended plan, while it lasts.
pub(super) fn rest_after(input: &Observation<'_>, plan: &Plan) -> Option<Guardrail> {
    let rest_ms = input.mesh.settings().rebalance_rest_ms;
    let rest_ms = match plan.state {
        // All moves were skipped, so no load has to settle.
        PlanState::Completed if plan.total > 0 && plan.progress().done == 0 => rest_ms.min(REST_AFTER_STOP_MS),
        // Only cold shards have moved, and relief must not wait for them.
        PlanState::Completed if gathers(input.mesh, plan) => rest_ms.min(REST_AFTER_STOP_MS),
        PlanState::Completed => rest_ms,
        PlanState::Failed | PlanState::Cancelled | PlanState::Rejected => rest_ms.max(REST_AFTER_STOP_MS),
        PlanState::Pending | PlanState::Executing | PlanState::Stale => return None,
    };
    input.wait_guardrail(GuardrailRule::Rest, plan.finished?.mesh_time_ms, rest_ms)
}

/// Returns the rest between a plan and the next one for load. Fills, and operators' plans that never started, cause none.
pub(super) fn rest_before_relief(input: &Observation<'_>, plan: &Plan) -> Option<Guardrail> {
    let counts = plan.purpose != PlanPurpose::Newcomers && (plan.by_controller || plan.started.is_some());
    rest_after(input, plan).filter(|_| counts)
}

/// Returns a time that outlasts every rest. A backoff that ended during the rest would let the next plan fail on the same target.
pub(super) fn beyond_rest_ms(input: &Observation<'_>) -> u64 {
    input.mesh.settings().rebalance_rest_ms + REST_AFTER_STOP_MS
}

/// Finds peers whose urgent overload stayed when a plan moved shards away. Their load may not come from their shards.
pub(super) fn unrelieved_peers(input: &Observation<'_>) -> Vec<Guardrail> {
    let urgent = 100 + input.mesh.settings().rebalance_urgent_percent;
    let mut found = BTreeMap::new();
    for plan in input.mesh.plans() {
        let is_relief = plan.purpose == PlanPurpose::Load
            && !gathers(input.mesh, plan)
            && plan.state == PlanState::Completed
            && plan.progress().done == plan.total;
        let is_recent = input.elapsed_ms(plan.created_ms) < RELIEFS_KEPT_MS;
        let Some(body) = input.mesh.plan_body(&plan.id).filter(|_| is_relief && is_recent) else {
            continue;
        };
        for (before, after) in body
            .before
            .iter()
            .zip(body.shares_after())
            .filter(|(before, after)| after.load < before.load)
        {
            let percent = input
                .smoothed
                .peer(&before.peer)
                .map_or(0, |peer| u64::from(peer.percent()));
            let predicted = u64::from(after.percent());
            if percent >= urgent && percent > predicted.midpoint(before.percent().into()) {
                found.insert(
                    &before.peer,
                    Guardrail::new(GuardrailRule::Unrelieved, percent, predicted).for_peer(&before.peer),
                );
            }
        }
    }
    found.into_values().collect()
}

/// Returns true if a source or target of a plan's moves passes a test.
pub(super) fn touches(mesh: &MeshState, plan: &Plan, test: impl Fn(&PeerId) -> bool) -> bool {
    mesh.plan_body(&plan.id).is_some_and(|body| {
        body.moves
            .iter()
            .any(|planned| test(&planned.from) || test(&planned.to))
    })
}

/// Returns true if a plan moves cold shards so that they can merge, and not for load.
pub(super) fn gathers(mesh: &MeshState, plan: &Plan) -> bool {
    mesh.plan_body(&plan.id).is_some_and(PlanBody::gathers)
}

/// Returns the guardrail of a pending plan.
pub(super) fn awaiting_approval(plan: &Plan) -> Guardrail {
    let needed = (plan.approvers.count() as u64 + u64::from(plan.by_controller)).max(1);
    Guardrail::new(GuardrailRule::Approval, plan.approvals.len() as u64, needed)
}
