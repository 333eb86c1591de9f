//! One step of the controller: update the timers, and choose the next commands.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Observation,
    damping::Damping,
    execution,
    fills::Fills,
    history,
    incidents::Incidents,
    latency::Latencies,
    newcomers::Newcomers,
    pool_plans::{self, PoolPlans},
    publish::Publisher,
    relief::{self, Relief},
    replay,
};
use crate::{
    ApprovePlan, CancelPlan, Command, CreatePlan, PeerId, SetRebalancer,
    load::{Exclusion, FITNESS_MIN},
    rebalance::{resize::Resizer, starts_unattended},
    record::{
        Findings, Guardrail, GuardrailRule, Plan, PlanBody, PlanPurpose, RebalanceMode, Rebalancer, RebalancerState,
        Scope,
    },
};

/// A new leader waits this long for the first heartbeats before it continues a plan without them.
const HEARTBEAT_WAIT_MS: u64 = 5_000;
/// A new leader averages reports for this long before it plans for load or withdraws a proposal.
const WARM_UP_MS: u64 = 30_000;

/// The controller of one leadership.
#[derive(Debug, Clone)]
pub struct Control {
    since_ms: u64,
    /// The pools that cannot be judged now.
    unsettled: BTreeMap<usize, Guardrail>,
    pub(super) damping: Damping,
    pub(super) incidents: Incidents,
    pub(super) newcomers: Newcomers,
    pub(super) plans: PoolPlans,
    pub(super) fills: Fills,
    pub(super) relief: Relief,
    pub(super) resizer: Resizer,
    latencies: Latencies,
    publisher: Publisher,
}

impl Control {
    /// Creates the controller of a new leader from the replicated state.
    #[must_use]
    pub fn resume(input: &Observation<'_>) -> Self {
        let Rebalancer {
            state, since, findings, ..
        } = input.mesh.rebalancer().cloned().unwrap_or_default();
        let throttled = input.mesh.executing_plans().filter_map(|plan| plan.throttled.as_ref());
        let mut relief = Relief::default();
        relief.draining_since_ms = (state == RebalancerState::Draining).then_some(since.mesh_time_ms);
        Self {
            since_ms: input.now_ms(),
            unsettled: BTreeMap::new(),
            damping: Damping::resume(input, &findings.outside),
            incidents: Incidents::resume(input, &findings.guardrails),
            newcomers: Newcomers::resume(input, &findings.newcomers),
            plans: PoolPlans::default(),
            fills: Fills::default(),
            relief,
            resizer: Resizer::default(),
            latencies: Latencies::resume(findings.guardrails.iter().chain(throttled)),
            publisher: Publisher::default(),
        }
    }

    /// Returns the commands to propose, in order. Any of them may be lost or refused: the next step starts from the state.
    ///
    /// Call it about once a second, and whenever an executing plan or the controller's record has changed.
    pub fn step(&mut self, input: &Observation<'_>) -> Vec<Command> {
        self.observe(input);
        if let Some(expire) = execution::expire(input) {
            return vec![expire.into()];
        }
        if !input.smoothed.is_complete() && input.elapsed_ms(self.since_ms) < HEARTBEAT_WAIT_MS {
            return Vec::new();
        }
        let steady = Rebalancer::default();
        let stored = input.mesh.rebalancer().unwrap_or(&steady);
        let executing = input.mesh.executing_plans();
        let advances = executing.filter_map(|plan| execution::advance(input, plan, &self.incidents, &self.latencies));
        let mut actions = Vec::from_iter(advances.map(Command::from));
        // The loads take the ramps from the record, so only listed newcomers can be planned for.
        // They do not wait for the rest: during a scale-out, the list changes with every step.
        let is_recorded = stored.findings.newcomers == self.newcomers.records();
        let mut decisions = Vec::from_iter(self.decide_proposal(input).filter(|_| is_recorded));
        // A plan that is made in the same step could name a shard that is being replaced.
        if decisions.is_empty() {
            decisions = self.plan_resizes(input);
        }
        if decisions.is_empty() {
            decisions = self.plan_fills(input, &stored.findings);
        }
        if decisions.is_empty() && is_recorded {
            decisions = self.plan_relief(input);
        }
        if decisions.is_empty() {
            decisions.extend(self.plan_gather(input));
        }
        actions.extend(decisions);
        let (state, findings) = (self.state(input, stored), self.findings(input));
        let should_write = self.publisher.should_write(stored, state, &findings, input.now_ms());
        let record = should_write.then(|| {
            SetRebalancer {
                version: stored.meta.version,
                state,
                findings,
            }
            .into()
        });
        record.into_iter().chain(actions).collect()
    }

    pub(super) fn observe(&mut self, input: &Observation<'_>) {
        self.unsettled = input.unsettled_pools();
        self.damping.observe(input, &self.unsettled);
        self.plans = PoolPlans::of(input, &self.damping);
        self.incidents.observe(input);
        self.newcomers
            .observe(input, &self.unsettled, &self.incidents, &self.resizer);
        self.latencies.observe(input, self.newcomers.peers());
    }

    /// Withdraws a proposal that is no longer needed, or starts one whose mode has become `auto`.
    fn decide_proposal(&self, input: &Observation<'_>) -> Option<Command> {
        let is_needed = |plan: &Plan| match plan.purpose {
            PlanPurpose::Newcomers => history::touches(input.mesh, plan, |peer| self.newcomers.contains(peer)),
            PlanPurpose::Load | PlanPurpose::Rollback => {
                let helps = history::gathers(input.mesh, plan)
                    || (history::touches(input.mesh, plan, |peer| self.damping.is_due(peer))
                        && replay::still_helps(input, plan));
                relief::mode(input) != RebalanceMode::Off && (helps || self.warm_up(input).is_some())
            }
        };
        input
            .mesh
            .pending_plans()
            .filter(|plan| plan.by_controller)
            .filter(|plan| !history::touches(input.mesh, plan, |peer| !self.plans.is_free(input, peer)))
            .find_map(|plan| {
                let id = plan.id.clone();
                match is_needed(plan) {
                    true => starts_unattended(input.mesh, plan).then(|| {
                        ApprovePlan {
                            id,
                            scope: Scope::Operate,
                        }
                        .into()
                    }),
                    false => Some(CancelPlan { id }.into()),
                }
            })
    }

    fn plan_fills(&mut self, input: &Observation<'_>, stored: &Findings) -> Vec<Command> {
        let ready = stored
            .newcomers
            .iter()
            .filter(|listed| self.newcomers.ramp_since_ms(&listed.peer) == Some(listed.since_ms))
            .map(|listed| &listed.peer)
            .filter(|peer| self.newcomers.delay(input, peer).is_none())
            .filter(|peer| self.plans.is_free(input, peer) && self.fill_guardrail(input, peer).is_none());
        let ready = ready.cloned().collect();
        let body = self.fills.next_plan(input, &mut self.newcomers, &self.resizer, ready);
        create_plans(input, PlanPurpose::Newcomers, body)
    }

    fn plan_relief(&mut self, input: &Observation<'_>) -> Vec<Command> {
        if self.warm_up(input).is_some() {
            return Vec::new();
        }
        let is_ready = |peer: &&PeerId| {
            !self.newcomers.contains(peer)
                && self.plan_guardrails(input, peer).is_empty()
                && self.pool_guardrail(input, peer).is_none()
        };
        let mut ready: BTreeSet<PeerId> = self.free_due_peers(input).filter(is_ready).cloned().collect();
        if !ready.is_empty() && !relief::mesh_guardrails(input).is_empty() {
            ready.clear();
        }
        let body = self.relief.next_plan(input, &self.damping, ready);
        create_plans(input, PlanPurpose::Load, body)
    }

    /// Returns the due peers in whose pools no plan executes.
    pub(super) fn free_due_peers<'a>(&'a self, input: &'a Observation<'_>) -> impl Iterator<Item = &'a PeerId> {
        let due = self.damping.due().map(|(peer, _)| peer);
        due.filter(|peer| self.plans.is_free(input, peer))
    }

    /// Returns the pending plan and the rest that a plan for load in a peer's pool waits for.
    pub(super) fn plan_guardrails(&self, input: &Observation<'_>, peer: &PeerId) -> Vec<Guardrail> {
        let waits = self.plans.waits(input, peer);
        let waits = waits.filter(|_| relief::mode(input) != RebalanceMode::Off).into_iter();
        waits
            .flat_map(|waits| waits.proposal.iter().chain(&waits.rest))
            .cloned()
            .collect()
    }

    pub(super) fn warm_up(&self, input: &Observation<'_>) -> Option<Guardrail> {
        input.wait_guardrail(GuardrailRule::WarmUp, self.since_ms, WARM_UP_MS)
    }

    /// Returns the rule that keeps the controller from planning for load in a peer's pool.
    pub(super) fn pool_guardrail(&self, input: &Observation<'_>, peer: &PeerId) -> Option<Guardrail> {
        let pool = input.pool_of(peer)?;
        // Waits for a short ramp to end: each step of its fill would make a proposal stale before an operator reads it.
        let ramp = || {
            self.newcomers
                .short_ramp(input, pool)
                .filter(|_| relief::mode(input) == RebalanceMode::Propose)
        };
        self.throttle(pool)
            .or_else(|| self.incidents.rest_guardrail(input, pool))
            .or_else(ramp)
    }

    /// Returns the rule that keeps the controller from planning a newcomer's next fill.
    pub(super) fn fill_guardrail(&self, input: &Observation<'_>, peer: &PeerId) -> Option<Guardrail> {
        let pending = self.plans.waits(input, peer).and_then(|waits| waits.fill.clone());
        let mut loads = [input.recent, input.smoothed]
            .into_iter()
            .filter_map(|loads| loads.peer(peer));
        let unfit = loads.find(|load| load.exclusion == Some(Exclusion::Unfit));
        pending
            .or_else(|| self.latencies.rise(peer))
            .or_else(|| {
                unfit.map(|load| Guardrail::new(GuardrailRule::Fitness, load.fitness, FITNESS_MIN).for_peer(peer))
            })
            .or_else(|| self.throttle(input.pool_of(peer)?))
    }

    pub(super) fn throttle(&self, pool: usize) -> Option<Guardrail> {
        self.incidents
            .throttle(pool)
            .or_else(|| self.unsettled.get(&pool).cloned())
    }
}

/// Returns one command for each pool in which the body moves shards.
fn create_plans(input: &Observation<'_>, purpose: PlanPurpose, body: Option<PlanBody>) -> Vec<Command> {
    let bodies = body
        .into_iter()
        .flat_map(|body| pool_plans::split(input, purpose, body));
    let plans = bodies.map(|body| CreatePlan {
        purpose,
        namespace: None,
        body,
    });
    plans.map(Command::from).collect()
}
