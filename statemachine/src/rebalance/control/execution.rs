//! Drives the open plans. Apply chooses the moves; the controller adds the facts that only the leader knows.

use std::collections::BTreeSet;

use super::{Observation, incidents::Incidents, latency::Latencies};
use crate::{
    AdvancePlan, ExpirePlans, PeerId,
    load::Exclusion,
    plan::gate::Wait,
    record::{Guardrail, GuardrailRule, Plan, PlanPurpose},
};

/// Returns the next step of an executing plan, if it would change anything.
pub(super) fn advance(
    input: &Observation<'_>,
    plan: &Plan,
    incidents: &Incidents,
    latencies: &Latencies,
) -> Option<AdvancePlan> {
    let body = input.mesh.plan_body(&plan.id)?;
    let peers = body.peers();
    let remaining = body.moves.get(plan.execution.cursor as usize..).unwrap_or_default();
    let pools = remaining.iter();
    let pools = BTreeSet::from_iter(pools.filter_map(|planned| input.recent.namespace_pool(&planned.shard.namespace)));
    // An operator may start a plan during the rest. Only an incident in its own time makes it wait.
    let age_ms = input.elapsed_ms(plan.started?.mesh_time_ms);
    let rest = |pool: &usize| {
        let rest = incidents.rest_guardrail(input, *pool)?;
        (plan.purpose == PlanPurpose::Load && rest.measured < age_ms).then_some(rest)
    };
    let incident = pools.iter().find_map(|pool| incidents.throttle(*pool));
    let throttle = incident
        .or_else(|| pools.iter().find_map(rest))
        .or_else(|| peers.iter().find_map(|peer| latencies.rise(peer)));
    let refusing = peers
        .iter()
        .filter(|peer| input.backoff.is_in_backoff(peer, input.now_ms()));
    let mut unfit = BTreeSet::from_iter(refusing.map(|peer| (*peer).clone()));
    unfit.extend(unfit_peers(input, peers));
    let mut advance = AdvancePlan {
        id: plan.id.clone(),
        throttle,
        unfit,
    };
    if advance.throttle.is_none() {
        advance.throttle = waiting_shards(input, &advance);
    }
    advance.would_change(input.mesh, input.now).then_some(advance)
}

/// Returns a guardrail if a step would move shards that wait. A plan's moves begin in order, so the whole step waits.
fn waiting_shards(input: &Observation<'_>, advance: &AdvancePlan) -> Option<Guardrail> {
    let (gate, moves) = (input.gate(), advance.moves(input.mesh, input.now));
    let verdicts = moves
        .iter()
        .filter_map(|(id, _, to, _)| Some(gate.check(input.mesh.shard(id)?, Some(to))));
    let waiting = verdicts
        .filter(|verdict| verdict.is_err_and(Wait::is_for_shard))
        .count();
    (waiting > 0).then(|| Guardrail::new(GuardrailRule::RepairFirst, waiting as u64, 0))
}

/// Returns the command that ends stale plans, if there are any.
pub(super) fn expire(input: &Observation<'_>) -> Option<ExpirePlans> {
    let bodies = input
        .mesh
        .pending_plans()
        .filter_map(|plan| input.mesh.plan_body(&plan.id));
    let expire = ExpirePlans {
        unfit: unfit_peers(input, bodies.flat_map(|body| body.peers())),
    };
    expire.is_due(input.mesh, input.now).then_some(expire)
}

/// Returns those of the peers that take no shards for a reason that only the leader knows.
fn unfit_peers<'a>(input: &Observation<'_>, peers: impl IntoIterator<Item = &'a PeerId>) -> BTreeSet<PeerId> {
    let exclusion = |id: &PeerId| input.recent.peer(id)?.exclusion;
    peers
        .into_iter()
        .filter(|id| exclusion(id).is_some_and(is_unfit))
        .cloned()
        .collect()
}

/// Returns true if the leader has to report the exclusion, so that moves to the peer are skipped.
fn is_unfit(exclusion: Exclusion) -> bool {
    match exclusion {
        Exclusion::Draining
        | Exclusion::HandingOver
        | Exclusion::Leaving
        | Exclusion::NoHeartbeat
        | Exclusion::Busy
        | Exclusion::Unfit
        | Exclusion::Implausible { .. } => true,
        // Apply reads these from the peer's record. A peer without a report soon reports or becomes suspect.
        Exclusion::Dead | Exclusion::Cordoned | Exclusion::Suspect | Exclusion::NoReport => false,
    }
}

/// Returns the rule that halts an executing plan, if any.
pub(super) fn halt_reason(plan: &Plan) -> Option<Guardrail> {
    match plan.paused {
        true => Some(Guardrail::new(GuardrailRule::Paused, 0, 0)),
        false => plan.throttled.clone(),
    }
}
