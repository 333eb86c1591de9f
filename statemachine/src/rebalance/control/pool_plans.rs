//! Sorts the plans by pool, so that a plan makes only its own pools wait.

use std::collections::{BTreeMap, BTreeSet};

use super::{Observation, damping::Damping, history, relief};
use crate::{
    PeerId, PlanId,
    rebalance::lifecycle::{EXECUTING_MAX, runs_plans_side_by_side},
    record::{Guardrail, Plan, PlanBody, PlanPurpose, PlanState, RebalanceMode},
};

/// The waits that plans cause in one pool.
#[derive(Debug, Default, Clone)]
pub(super) struct Waits {
    pub executing: BTreeSet<PlanId>,
    /// The pending fill.
    pub fill: Option<Guardrail>,
    /// The pending plan that a plan for load would repeat.
    pub proposal: Option<Guardrail>,
    /// The rest before the next plan for load.
    pub rest: Option<Guardrail>,
}

/// The waits of each pool that has any.
#[derive(Debug, Default, Clone)]
pub(super) struct PoolPlans(BTreeMap<usize, Waits>);

impl PoolPlans {
    pub fn of(input: &Observation<'_>, damping: &Damping) -> Self {
        let mut pools = BTreeMap::<usize, Waits>::new();
        for plan in input.mesh.plans() {
            let rest = history::rest_before_relief(input, plan);
            if plan.state.has_ended() && rest.is_none() {
                continue;
            }
            let pending = (plan.state == PlanState::Pending).then(|| history::awaiting_approval(plan));
            let is_own = |purpose| plan.by_controller && plan.purpose == purpose;
            // A second proposal for the same peers would only confuse. In mode `auto`, a forgotten plan must not delay relief.
            let repeats = !history::gathers(input.mesh, plan)
                && (is_own(PlanPurpose::Load)
                    || (relief::mode(input) == RebalanceMode::Propose
                        && history::touches(input.mesh, plan, |peer| damping.is_due(peer))));
            for pool in pools_of(input, plan) {
                let waits = pools.entry(pool).or_default();
                waits
                    .executing
                    .extend((plan.state == PlanState::Executing).then(|| plan.id.clone()));
                let pending_if = |applies: bool| pending.clone().filter(|_| applies);
                waits.fill = pending_if(is_own(PlanPurpose::Newcomers)).or(waits.fill.take());
                waits.proposal = pending_if(repeats).or(waits.proposal.take());
                let rests = waits.rest.take().into_iter().chain(rest.clone());
                waits.rest = rests.max_by_key(|rest| rest.retry_wall_ms);
            }
        }
        Self(pools)
    }

    /// Returns the waits of a peer's pool.
    pub fn waits(&self, input: &Observation<'_>, peer: &PeerId) -> Option<&Waits> {
        self.0.get(&input.pool_of(peer)?)
    }

    /// Returns true if a pool has no open plan and no rest.
    pub fn is_idle(&self, pool: usize) -> bool {
        !self.0.contains_key(&pool)
    }

    /// Returns true if no plan executes in a peer's pool.
    pub fn is_free(&self, input: &Observation<'_>, peer: &PeerId) -> bool {
        self.waits(input, peer).is_none_or(|waits| waits.executing.is_empty())
    }
}

fn pools_of(input: &Observation<'_>, plan: &Plan) -> BTreeSet<usize> {
    let body = input.mesh.plan_body(&plan.id);
    let Some(body) = body.filter(|_| runs_plans_side_by_side(input.mesh)) else {
        return (0..input.smoothed.pools().len()).collect();
    };
    let of_namespaces = body.namespaces().into_iter();
    let of_namespaces = of_namespaces.filter_map(|id| input.smoothed.namespace_pool(id));
    let of_peers = body.peers().into_iter().filter_map(|peer| input.pool_of(peer));
    of_namespaces.chain(of_peers).collect()
}

/// Splits a body into one for each pool with moves, as far as the limits on open plans allow.
pub(super) fn split(input: &Observation<'_>, purpose: PlanPurpose, body: PlanBody) -> Vec<PlanBody> {
    if !runs_plans_side_by_side(input.mesh) {
        return vec![body];
    }
    let mut bodies = BTreeMap::<_, PlanBody>::new();
    for planned in body.moves {
        let part = bodies.entry(input.pool_of(&planned.from)).or_default();
        part.moves.push(planned);
    }
    for share in body.before {
        if let Some(part) = bodies.get_mut(&input.pool_of(&share.peer)) {
            part.before.push(share);
        }
    }
    for guardrail in body.not_moved {
        if let Some(part) = bodies.get_mut(&guardrail.peer.as_ref().and_then(|peer| input.pool_of(peer))) {
            part.not_moved.push(guardrail);
        }
    }
    let proposals = input.mesh.pending_plans();
    let proposals = proposals.filter(|plan| plan.by_controller && plan.purpose == purpose);
    let open = proposals.count().max(input.mesh.executing_plans().count());
    let room = EXECUTING_MAX.saturating_sub(open);
    bodies.into_values().take(room).collect()
}
