//! Waits that follow from earlier plans. They are read from the replicated plans, so they survive a change of leader.

use std::collections::{BTreeMap, BTreeSet};

use super::Observation;
use crate::{
    MeshState, PeerId,
    record::{Guardrail, GuardrailRule, MoveFailure, Plan, PlanBody, PlanPurpose, PlanState, PlannedMove, ShardId},
};

/// The shortest rest after a plan that failed or that an operator stopped, even if `rebalance.rest` is shorter.
pub(super) const REST_AFTER_STOP_MS: u64 = 60_000;
/// The backoff after the first plan with a failed move to a peer. It doubles with each further plan.
const BACKOFF_MS: u64 = 10_000;
const BACKOFF_DOUBLINGS_MAX: u32 = 5;
/// Failed moves are forgotten after this time.
const FAILURES_KEPT_MS: u64 = 3_600_000;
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

/// Returns the targets of failed moves, each with the mesh time at which it may receive shards again.
///
/// The backoff begins `delay_ms` after the plan's end. A peer that has been down since starts afresh.
pub(super) fn avoided_targets(input: &Observation<'_>, delay_ms: u64) -> BTreeMap<PeerId, u64> {
    let mut failures: BTreeMap<&PeerId, (u32, u64)> = BTreeMap::new();
    for plan in input.mesh.plans().filter(|plan| !plan.execution.failed.is_empty()) {
        let ended_ms = plan.finished.unwrap_or(input.now).mesh_time_ms;
        if input.elapsed_ms(ended_ms + delay_ms) >= FAILURES_KEPT_MS {
            continue;
        }
        for target in failed_targets(input.mesh, plan) {
            if input
                .mesh
                .peer(target)
                .is_some_and(|peer| peer.health_since_ms <= ended_ms)
            {
                let (count, until_ms) = failures.entry(target).or_default();
                *until_ms = ended_ms + delay_ms + (BACKOFF_MS << BACKOFF_DOUBLINGS_MAX.min(*count));
                *count += 1;
            }
        }
    }
    let current = failures
        .into_iter()
        .filter(|(_, (_, until_ms))| *until_ms > input.now_ms());
    current.map(|(peer, (_, until_ms))| (peer.clone(), until_ms)).collect()
}

/// Returns the shards whose move failed in a recent plan. Later plans prefer other shards.
pub(super) fn failed_shards(input: &Observation<'_>) -> BTreeSet<ShardId> {
    let is_recent = |plan: &&Plan| input.elapsed_ms(plan.finished.unwrap_or(input.now).mesh_time_ms) < FAILURES_KEPT_MS;
    let failed = input
        .mesh
        .plans()
        .filter(is_recent)
        .flat_map(|plan| failed_moves(input.mesh, plan));
    failed.map(|planned| planned.shard.clone()).collect()
}

fn failed_targets<'a>(mesh: &'a MeshState, plan: &'a Plan) -> BTreeSet<&'a PeerId> {
    failed_moves(mesh, plan).map(|planned| &planned.to).collect()
}

fn failed_moves<'a>(mesh: &'a MeshState, plan: &'a Plan) -> impl Iterator<Item = &'a PlannedMove> {
    let failed = plan
        .execution
        .failed
        .iter()
        .filter(|(_, failure)| **failure != MoveFailure::Cancelled);
    failed.filter_map(move |(index, _)| mesh.plan_body(&plan.id)?.moves.get(*index as usize))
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
