//! One step of the controller: update the timers, choose the next command, and derive the state.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    Observation,
    damping::Damping,
    execution,
    fills::Fills,
    history,
    incidents::Incidents,
    latency::Latencies,
    newcomers::{Newcomers, percent_filled},
    pool_plans::{self, PoolPlans},
    publish::Publisher,
    relief::{self, Relief},
    replay,
};
use crate::{
    ApprovePlan, CancelPlan, Command, CreatePlan, PeerId, SetRebalancer, Stamp,
    rebalance::{lifecycle, starts_unattended},
    record::{
        Findings, Guardrail, GuardrailRule, Outlier, Plan, PlanBody, PlanPurpose, RebalanceMode, Rebalancer,
        RebalancerState, Scope,
    },
};

/// The feature level that brought the rebalancer's commands.
const FEATURE_LEVEL_MIN: u32 = 3;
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
    incidents: Incidents,
    pub(super) newcomers: Newcomers,
    pub(super) plans: PoolPlans,
    pub(super) fills: Fills,
    pub(super) relief: Relief,
    latencies: Latencies,
    publisher: Publisher,
}

/// Figures about the peers outside their band, for metrics.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Imbalance {
    /// The peers outside their band.
    pub outside: u64,
    /// The longest time that one of them has been outside, in ms.
    pub outside_ms: u64,
    /// The due peers for which no plan is making progress.
    pub waiting: u64,
    /// The longest time that a peer outside its band has been due, in ms.
    pub due_ms: u64,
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
            latencies: Latencies::resume(findings.guardrails.iter().chain(throttled)),
            publisher: Publisher::default(),
        }
    }

    /// Returns the commands to propose, in order. Any of them may be lost or refused: the next step starts from the state.
    ///
    /// Call it about once a second, and whenever an executing plan or the controller's record has changed.
    pub fn step(&mut self, input: &Observation<'_>) -> Vec<Command> {
        if input.mesh.feature_level() < FEATURE_LEVEL_MIN {
            return Vec::new();
        }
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
        if decisions.is_empty() {
            decisions = self.plan_fills(input, &stored.findings);
        }
        if decisions.is_empty() && is_recorded {
            decisions = self.plan_relief(input);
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

    /// Returns the figures for metrics, as of the last step.
    #[must_use]
    pub fn imbalance(&self, input: &Observation<'_>) -> Imbalance {
        let outliers = self.outliers(input);
        let running = input.mesh.executing_plans();
        let running = running.filter(|plan| execution::halt_reason(plan).is_none());
        let bodies = running.filter_map(|plan| input.mesh.plan_body(&plan.id));
        let helped = BTreeSet::from_iter(bodies.flat_map(PlanBody::peers));
        let age_ms = |since_ms: Option<u64>| since_ms.map_or(0, |since_ms| input.elapsed_ms(since_ms));
        Imbalance {
            outside: outliers.len() as u64,
            outside_ms: age_ms(outliers.iter().map(|outlier| outlier.since.mesh_time_ms).min()),
            waiting: self.damping.due().filter(|(peer, _)| !helped.contains(peer)).count() as u64,
            due_ms: age_ms(self.damping.due().filter_map(|(_, timers)| timers.due_since_ms).min()),
        }
    }

    pub(super) fn observe(&mut self, input: &Observation<'_>) {
        self.unsettled = input.unsettled_pools();
        self.damping.observe(input, &self.unsettled);
        self.plans = PoolPlans::of(input, &self.damping);
        self.incidents.observe(input);
        self.newcomers.observe(input, &self.unsettled, &self.incidents);
        self.latencies.observe(input, self.newcomers.peers());
    }

    /// Withdraws a proposal that is no longer needed, or starts one whose mode has become `auto`.
    fn decide_proposal(&self, input: &Observation<'_>) -> Option<Command> {
        let is_needed = |plan: &Plan| match plan.purpose {
            PlanPurpose::Newcomers => history::touches(input.mesh, plan, |peer| self.newcomers.contains(peer)),
            PlanPurpose::Load | PlanPurpose::Rollback => {
                let helps = history::touches(input.mesh, plan, |peer| self.damping.is_due(peer))
                    && replay::still_helps(input, plan);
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
            .filter(|peer| self.plans.is_free(input, peer) && self.fill_guardrail(input, peer).is_none());
        let ready = ready.cloned().collect();
        let body = self.fills.next_plan(input, &mut self.newcomers, ready);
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
    fn free_due_peers<'a>(&'a self, input: &'a Observation<'_>) -> impl Iterator<Item = &'a PeerId> {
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
        pending
            .or_else(|| self.latencies.rise(peer))
            .or_else(|| self.throttle(input.pool_of(peer)?))
    }

    pub(super) fn throttle(&self, pool: usize) -> Option<Guardrail> {
        self.incidents
            .throttle(pool)
            .or_else(|| self.unsettled.get(&pool).cloned())
    }

    fn state(&self, input: &Observation<'_>, stored: &Rebalancer) -> RebalancerState {
        if let Some((state, _)) = lifecycle::open_plan(input.mesh, &[]) {
            return state;
        }
        let is_filling = self.newcomers.peers().next().is_some();
        let ended = stored.plan.as_ref().and_then(|id| input.mesh.plan(id));
        let shows_result = ended.is_some_and(|plan| match (plan.purpose, stored.state) {
            (PlanPurpose::Newcomers, RebalancerState::Completed) => is_filling,
            _ => history::rest_after(input, plan).is_some(),
        });
        if self.relief.draining_since_ms.is_some() {
            RebalancerState::Draining
        } else if shows_result {
            stored.state
        } else if is_filling || self.damping.is_investigating(input) {
            RebalancerState::Investigating
        } else {
            RebalancerState::Steady
        }
    }

    fn findings(&self, input: &Observation<'_>) -> Findings {
        let mut outside = self.outliers(input);
        let outside_count = u32::try_from(outside.len()).unwrap_or(u32::MAX);
        outside.truncate(Findings::OUTSIDE_MAX);
        let halts = input.mesh.executing_plans().filter_map(execution::halt_reason);
        let mut guardrails = dedup_guardrails(halts.chain(self.guardrails(input)).collect());
        guardrails.truncate(Findings::GUARDRAILS_MAX);
        Findings {
            outside,
            outside_count,
            guardrails,
            newcomers: self.newcomers.records(),
        }
    }

    /// Returns the rules that make newcomers and peers beyond the trigger wait, in pools where no plan executes.
    fn guardrails(&self, input: &Observation<'_>) -> Vec<Guardrail> {
        let mut guardrails = Vec::new();
        let is_free = |peer: &PeerId| self.plans.is_free(input, peer);
        let due = || self.free_due_peers(input);
        if due().next().is_some() {
            guardrails.extend(relief::mesh_guardrails(input));
            guardrails.extend(due().flat_map(|peer| self.plan_guardrails(input, peer)));
            guardrails.extend(due().filter_map(|peer| self.pool_guardrail(input, peer)));
            guardrails.extend_from_slice(&self.relief.obstacles);
        }
        let newcomers = self.newcomers.peers().filter(|peer| is_free(peer));
        guardrails.extend(newcomers.filter_map(|peer| self.fill_guardrail(input, peer)));
        let is_current = |obstacle: &&Guardrail| {
            let peer = obstacle.peer.as_ref();
            peer.is_some_and(|peer| self.newcomers.contains(peer) && is_free(peer))
        };
        guardrails.extend(self.fills.obstacles.iter().filter(is_current).cloned());
        let outside = || {
            let outside = self.damping.outside();
            outside.filter(|(peer, _)| is_free(peer) && !self.newcomers.contains(peer))
        };
        // With the mode off, no plan follows the hold time, so showing it would mislead.
        if relief::mode(input) == RebalanceMode::Off {
            let waits = self.damping.is_investigating(input) && outside().next().is_some();
            guardrails.extend(waits.then(|| Guardrail::new(GuardrailRule::ModeOff, 0, 0)));
            return guardrails;
        }
        let holding = outside().filter(|(_, timers)| timers.beyond_since_ms.is_some());
        let holds = holding.filter_map(|(peer, _)| self.damping.guardrail(input, peer));
        guardrails.extend(holds.filter(|guardrail| guardrail.rule == GuardrailRule::Hold));
        guardrails
    }

    /// Returns the peers outside their band: due peers first, then the farthest. A newcomer counts against its full share.
    fn outliers(&self, input: &Observation<'_>) -> Vec<Outlier> {
        let outside = self.damping.outside().filter_map(|(peer, timers)| {
            Some(Outlier {
                peer: peer.clone(),
                percent: timers.percent,
                since: timers.outside_since?,
                due: timers.due_since_ms.is_some(),
            })
        });
        let ramping = self
            .newcomers
            .peers()
            .filter(|peer| !self.damping.is_outside(peer))
            .filter_map(|peer| {
                let (load, mesh_time_ms) = (input.smoothed.peer(peer)?, self.newcomers.ramp_since_ms(peer)?);
                let percent = percent_filled(load);
                let since = Stamp {
                    mesh_time_ms,
                    wall_ms: input.wall_ms(mesh_time_ms),
                };
                let is_outside = u64::from(percent) + self.damping.thresholds(input, load).band < 100;
                is_outside.then(|| Outlier {
                    peer: peer.clone(),
                    percent,
                    since,
                    due: false,
                })
            });
        let mut outliers: Vec<Outlier> = outside.chain(ramping).collect();
        outliers.sort_by_key(|outlier| Reverse((outlier.due, outlier.percent.abs_diff(100))));
        outliers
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

/// Keeps the first guardrail of each rule, peer and namespace.
pub(super) fn dedup_guardrails(mut guardrails: Vec<Guardrail>) -> Vec<Guardrail> {
    let mut hits = BTreeSet::new();
    guardrails.retain(|guardrail| hits.insert((guardrail.rule, guardrail.peer.clone(), guardrail.namespace.clone())));
    guardrails
}
