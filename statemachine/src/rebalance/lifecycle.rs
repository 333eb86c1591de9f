//! State transitions of a plan, and the controller's state that follows from them.

use std::collections::{BTreeMap, BTreeSet};

use super::eligibility::{Eligibility, Obstacle};
use crate::{
    Effects, Event, MeshState, PeerId, PlanId, Record, Stamp, View, protection,
    record::{
        Approvers, Plan, PlanBody, PlanEnd, PlanPurpose, PlanState, RebalanceMode, Rebalancer, RebalancerState,
        Staleness,
    },
};

/// A pending plan is stale if more than this share of its moves can no longer run.
pub(super) const INVALID_PERCENT_MAX: u32 = 10;
/// Maximum number of plans that execute at once, and of the controller's pending plans of one purpose.
pub(crate) const EXECUTING_MAX: usize = 32;

impl Plan {
    /// Ends the plan. Its moves in flight go on.
    pub(crate) fn finish(&mut self, end: PlanEnd, now: Stamp) {
        (self.state, self.finished) = (end.state(), Some(now));
        (self.end, self.paused, self.throttled) = (Some(end), false, None);
    }
}

/// Returns true from the feature level at which plans that do not overlap execute at the same time.
pub(crate) fn runs_plans_side_by_side(mesh: &MeshState) -> bool {
    mesh.feature_level() >= 4
}

/// Returns true if a stored plan and a body exclude each other, because they share a peer or a namespace.
pub(crate) fn overlaps(mesh: &MeshState, plan: &Plan, body: &PlanBody) -> bool {
    let own = mesh.plan_body(&plan.id).filter(|_| runs_plans_side_by_side(mesh));
    own.is_none_or(|own| !own.namespaces().is_disjoint(&body.namespaces()) || !own.peers().is_disjoint(&body.peers()))
}

/// Returns the approvers that a plan needs under the current rules of the mesh and of the namespaces that it touches.
pub(crate) fn approvers(mesh: &MeshState, body: &PlanBody) -> Approvers {
    protection::approvers(mesh, "rebalance.execute").max(namespace_approvers(mesh, body))
}

fn namespace_approvers(mesh: &MeshState, body: &PlanBody) -> Approvers {
    let namespaces = body.namespaces().into_iter().filter_map(|id| mesh.namespace(id));
    namespaces
        .map(|namespace| namespace.rebalance.approvals)
        .fold(Approvers::None, Approvers::max)
}

/// Returns true if the controller may start a pending plan without an approval.
#[must_use]
pub fn starts_unattended(mesh: &MeshState, plan: &Plan) -> bool {
    mesh.plan_body(&plan.id)
        .is_some_and(|body| is_automatic(mesh, plan, body))
}

/// Returns true if the controller made the plan, and the mode for its purpose is `auto`.
///
/// A namespace's own approvals hold for load in every mode.
pub(crate) fn is_automatic(mesh: &MeshState, plan: &Plan, body: &PlanBody) -> bool {
    let is_auto = |mode| plan.by_controller && RebalanceMode::from_setting(mode) == RebalanceMode::Auto;
    match plan.purpose {
        PlanPurpose::Load => {
            is_auto(mesh.settings().rebalance_mode) && namespace_approvers(mesh, body) == Approvers::None
        }
        PlanPurpose::Newcomers => is_auto(mesh.settings().rebalance_newcomers),
        PlanPurpose::Rollback => false,
    }
}

/// Returns the reason why a pending or stale plan cannot be approved any more, if any.
///
/// Moves to the `unfit` peers count as invalid.
pub(crate) fn staleness(mesh: &MeshState, plan: &Plan, unfit: &BTreeSet<PeerId>, now: Stamp) -> Option<Staleness> {
    if let Some(PlanEnd::Stale(why)) = &plan.end {
        return Some(why.clone());
    }
    if mesh.was_seized_after(plan.meta.created.revision) {
        return Some(Staleness::HistoryCut);
    }
    if now.mesh_time_ms >= plan.expires.mesh_time_ms {
        return Some(Staleness::Expired {
            age_ms: now.mesh_time_ms.saturating_sub(plan.created_ms),
            ttl_ms: plan.expires.mesh_time_ms.saturating_sub(plan.created_ms),
        });
    }
    let mut eligibility = Eligibility::new(mesh, plan.purpose, now);
    let moves = mesh.plan_body(&plan.id)?.moves.iter();
    let invalid = moves.map(|planned| {
        u32::from(unfit.contains(&planned.to) || matches!(eligibility.check(planned), Err(Obstacle::Skip(_))))
    });
    let (invalid, total): (u32, u32) = (invalid.sum(), plan.total);
    (invalid * 100 > total * INVALID_PERCENT_MAX).then_some(Staleness::MovesInvalid { invalid, total })
}

/// Starts a plan. Returns it, followed by the pending plans that share a peer with it and are stale now.
pub(crate) fn start(view: &View<'_>, mut plan: Plan, body: &PlanBody) -> Vec<Plan> {
    (plan.state, plan.started) = (PlanState::Executing, Some(view.stamp));
    plan.execution.counted_ms = view.stamp.mesh_time_ms;
    plan.execution.progressed_ms = view.stamp.mesh_time_ms;
    let (id, peers) = (plan.id.clone(), body.peers());
    let mut changed = vec![plan];
    for other in view.mesh.pending_plans().filter(|other| other.id != id) {
        if view
            .mesh
            .plan_body(&other.id)
            .is_some_and(|body| !body.peers().is_disjoint(&peers))
        {
            let mut other = other.clone();
            other.finish(PlanEnd::Stale(Staleness::Superseded(id.clone())), view.stamp);
            changed.push(other);
        }
    }
    changed
}

/// Stores changed plans, with the events of their transitions and the controller's new state.
pub(crate) fn store(view: &View<'_>, plans: Vec<Plan>) -> Effects {
    let controller = sync_rebalancer(view, &plans);
    let mut effects = Effects::default();
    for plan in plans {
        let (before, id, state) = (view.mesh.plan(&plan.id), plan.id.clone(), plan.state);
        if let Some(guardrail) = plan.throttled.clone()
            && before.is_none_or(|before| before.throttled != plan.throttled)
        {
            effects = effects.event(Event::GuardrailHit {
                plan: Some(id.clone()),
                guardrail,
            });
        }
        if before.map_or(PlanState::Pending, |before| before.state) != state {
            effects = effects.event(match state.has_ended() {
                true => Event::PlanEnded { plan: id, state },
                false => Event::PlanStarted(id),
            });
        }
        effects = effects.put(Record::Plan(plan.into()));
    }
    effects.and(controller)
}

/// Updates the controller's state to match the plans whose state changed.
fn sync_rebalancer(view: &View<'_>, changed: &[Plan]) -> Effects {
    let transitions = |plan: &&Plan| view.mesh.plan(&plan.id).is_none_or(|before| before.state != plan.state);
    // A plan without moves is complete when it is made.
    let Some(first) = changed.iter().filter(|plan| plan.total > 0).find(transitions) else {
        return Effects::unchanged();
    };
    let before = view.mesh.rebalancer().cloned().unwrap_or_default();
    let (state, plan) = match (first.state, open_plan(view.mesh, changed)) {
        (_, Some((RebalancerState::Executing, id))) => (RebalancerState::Executing, Some(id)),
        (PlanState::Completed, _) => (RebalancerState::Completed, Some(first.id.clone())),
        (PlanState::Failed, _) => (RebalancerState::Failed, Some(first.id.clone())),
        (_, Some((state, id))) => (state, Some(id)),
        (_, None) if matches!(before.state, RebalancerState::PlanPending | RebalancerState::Executing) => {
            (RebalancerState::Steady, None)
        }
        (_, None) => return Effects::unchanged(),
    };
    store_rebalancer(view, Rebalancer { state, plan, ..before })
}

/// Returns the newest executing plan, or else the newest pending one, with the controller's state for it.
///
/// The plans in `changed` replace the stored ones.
pub(crate) fn open_plan(mesh: &MeshState, changed: &[Plan]) -> Option<(RebalancerState, PlanId)> {
    let mut states = BTreeMap::new();
    for plan in mesh.pending_plans().chain(mesh.executing_plans()).chain(changed) {
        states.insert(&plan.id, plan.state);
    }
    let newest = |wanted| {
        states
            .iter()
            .rfind(|(_, state)| **state == wanted)
            .map(|(id, _)| (*id).clone())
    };
    let executing = newest(PlanState::Executing).map(|id| (RebalancerState::Executing, id));
    executing.or_else(|| newest(PlanState::Pending).map(|id| (RebalancerState::PlanPending, id)))
}

/// Stores the controller's record if it differs, with events for a new state and for new guardrail hits.
pub(crate) fn store_rebalancer(view: &View<'_>, mut after: Rebalancer) -> Effects {
    let steady = Rebalancer::default();
    let before = view.mesh.rebalancer().unwrap_or(&steady);
    let mut effects = Effects::default();
    if after == *before {
        return effects;
    }
    if after.state != before.state || view.mesh.rebalancer().is_none() {
        after.since = view.stamp;
        effects = effects.event(Event::RebalancerChanged(after.state));
    }
    for guardrail in &after.findings.guardrails {
        if !before.findings.guardrails.iter().any(|old| old.is_same_hit(guardrail)) {
            effects = effects.event(Event::GuardrailHit {
                plan: None,
                guardrail: guardrail.clone(),
            });
        }
    }
    effects.put(Record::Rebalancer(after.into()))
}
