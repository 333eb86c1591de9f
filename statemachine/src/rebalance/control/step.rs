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
    publish::Publisher,
    relief::{self, Relief},
    replay,
};
use crate::{
    ApprovePlan, CancelPlan, Command, CreatePlan, PeerId, SetRebalancer, Stamp,
    rebalance::{lifecycle, starts_unattended},
    record::{
        Findings, Guardrail, GuardrailRule, Outlier, Plan, PlanPurpose, RebalanceMode, Rebalancer, RebalancerState,
        Scope,
    },
};

/// The feature level that brought the rebalancer's commands.
const LEVEL: u32 = 3;
/// A new leader waits this long for the first heartbeats before it continues a plan without them.
const LISTEN_MS: u64 = 5_000;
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
    pub fn resume(seen: &Observation<'_>) -> Self {
        let Rebalancer {
            state, since, findings, ..
        } = seen.mesh.rebalancer().cloned().unwrap_or_default();
        let throttled = seen.mesh.executing_plan().and_then(|plan| plan.throttled.as_ref());
        let mut relief = Relief::default();
        relief.draining_since_ms = (state == RebalancerState::Draining).then_some(since.mesh_time_ms);
        Self {
            since_ms: seen.now_ms(),
            unsettled: BTreeMap::new(),
            damping: Damping::resume(seen, &findings.outside),
            incidents: Incidents::resume(seen, &findings.guardrails),
            newcomers: Newcomers::resume(seen, &findings.newcomers),
            fills: Fills::default(),
            relief,
            latencies: Latencies::resume(findings.guardrails.iter().chain(throttled)),
            publisher: Publisher::default(),
        }
    }

    /// Returns the commands to propose, in order. Any of them may be lost or refused: the next step starts from the state.
    ///
    /// Call it about once a second, and whenever the executing plan or the controller's record has changed.
    pub fn step(&mut self, seen: &Observation<'_>) -> Vec<Command> {
        if seen.mesh.feature_level() < LEVEL {
            return Vec::new();
        }
        self.observe(seen);
        if let Some(expire) = execution::expire(seen) {
            return vec![expire.into()];
        }
        if !seen.smoothed.is_complete() && seen.elapsed_ms(self.since_ms) < LISTEN_MS {
            return Vec::new();
        }
        let steady = Rebalancer::default();
        let stored = seen.mesh.rebalancer().unwrap_or(&steady);
        let action = if seen.mesh.executing_plan().is_some() {
            self.relief.draining_since_ms = None;
            execution::advance(seen, &self.incidents, &self.latencies).map(Command::from)
        } else if stored.findings.newcomers != self.newcomers.records() {
            // The loads take the ramps from the record, so only listed newcomers can be planned for.
            // They do not wait for the rest: during a scale-out, the list changes with every step.
            self.fill(seen, &stored.findings)
        } else {
            self.decide_proposal(seen)
                .or_else(|| self.fill(seen, &stored.findings))
                .or_else(|| self.relieve(seen))
        };
        let (state, findings) = (self.state(seen, stored), self.findings(seen));
        let is_news = self.publisher.admits(stored, state, &findings, seen.now_ms());
        let record = is_news.then(|| {
            SetRebalancer {
                version: stored.meta.version,
                state,
                findings,
            }
            .into()
        });
        record.into_iter().chain(action).collect()
    }

    /// Returns the figures for metrics, as of the last step.
    #[must_use]
    pub fn imbalance(&self, seen: &Observation<'_>) -> Imbalance {
        let outliers = self.outliers(seen);
        let running = seen
            .mesh
            .executing_plan()
            .filter(|plan| execution::halt(plan).is_none());
        let helped = running
            .and_then(|plan| seen.mesh.plan_body(&plan.id))
            .map(|body| body.peers())
            .unwrap_or_default();
        let age_ms = |since_ms: Option<u64>| since_ms.map_or(0, |since_ms| seen.elapsed_ms(since_ms));
        Imbalance {
            outside: outliers.len() as u64,
            outside_ms: age_ms(outliers.iter().map(|outlier| outlier.since.mesh_time_ms).min()),
            waiting: self.damping.due().filter(|(peer, _)| !helped.contains(peer)).count() as u64,
            due_ms: age_ms(self.damping.due().filter_map(|(_, timers)| timers.due_since_ms).min()),
        }
    }

    pub(super) fn observe(&mut self, seen: &Observation<'_>) {
        self.unsettled = seen.unsettled_pools();
        self.damping.observe(seen, &self.unsettled);
        self.incidents.observe(seen);
        self.newcomers.observe(seen, &self.unsettled, &self.incidents);
        self.latencies.observe(seen, self.newcomers.peers());
    }

    /// Withdraws a proposal that is no longer needed, or starts one whose mode has become `auto`.
    fn decide_proposal(&self, seen: &Observation<'_>) -> Option<Command> {
        let is_needed = |plan: &Plan| match plan.purpose {
            PlanPurpose::Newcomers => history::touches(seen.mesh, plan, |peer| self.newcomers.contains(peer)),
            PlanPurpose::Load | PlanPurpose::Rollback => {
                let helps = history::touches(seen.mesh, plan, |peer| self.damping.is_due(peer))
                    && replay::still_helps(seen, plan);
                relief::mode(seen) != RebalanceMode::Off && (helps || self.warm_up(seen).is_some())
            }
        };
        seen.mesh
            .pending_plans()
            .filter(|plan| plan.by_controller)
            .find_map(|plan| {
                let id = plan.id.clone();
                match is_needed(plan) {
                    true => starts_unattended(seen.mesh, plan).then(|| {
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

    fn fill(&mut self, seen: &Observation<'_>, stored: &Findings) -> Option<Command> {
        let ready = stored
            .newcomers
            .iter()
            .filter(|listed| self.newcomers.ramp_since_ms(&listed.peer) == Some(listed.since_ms))
            .map(|listed| &listed.peer)
            .filter(|peer| self.fill_guardrail(seen, peer).is_none());
        let ready = ready.cloned().collect();
        let body = self.fills.next(seen, &mut self.newcomers, ready)?;
        Some(
            CreatePlan {
                purpose: PlanPurpose::Newcomers,
                namespace: None,
                body,
            }
            .into(),
        )
    }

    fn relieve(&mut self, seen: &Observation<'_>) -> Option<Command> {
        if self.warm_up(seen).is_some() {
            return None;
        }
        let due = self.damping.due().map(|(peer, _)| peer);
        let mut ready: BTreeSet<PeerId> = due
            .filter(|peer| !self.newcomers.contains(peer) && self.pool_guardrail(seen, peer).is_none())
            .cloned()
            .collect();
        if !ready.is_empty() && !relief::mesh_guardrails(seen, &self.damping).is_empty() {
            ready.clear();
        }
        let body = self.relief.next(seen, &self.damping, ready)?;
        Some(
            CreatePlan {
                purpose: PlanPurpose::Load,
                namespace: None,
                body,
            }
            .into(),
        )
    }

    pub(super) fn warm_up(&self, seen: &Observation<'_>) -> Option<Guardrail> {
        seen.wait(GuardrailRule::WarmUp, self.since_ms, WARM_UP_MS)
    }

    /// Returns the rule that keeps the controller from planning for load in a peer's pool.
    pub(super) fn pool_guardrail(&self, seen: &Observation<'_>, peer: &PeerId) -> Option<Guardrail> {
        let pool = seen.pool_of(peer)?;
        // Each step of a fill would make a proposal stale before an operator has read it.
        let ramp = || {
            self.newcomers
                .short_ramp(seen, pool)
                .filter(|_| relief::mode(seen) == RebalanceMode::Propose)
        };
        self.throttle(pool)
            .or_else(|| self.incidents.rest(seen, pool))
            .or_else(ramp)
    }

    /// Returns the rule that keeps the controller from planning a newcomer's next fill.
    pub(super) fn fill_guardrail(&self, seen: &Observation<'_>, peer: &PeerId) -> Option<Guardrail> {
        let pending = history::proposal(seen.mesh, PlanPurpose::Newcomers).map(history::awaiting_approval);
        pending
            .or_else(|| self.latencies.rise(peer))
            .or_else(|| self.throttle(seen.pool_of(peer)?))
    }

    pub(super) fn throttle(&self, pool: usize) -> Option<Guardrail> {
        self.incidents
            .throttle(pool)
            .or_else(|| self.unsettled.get(&pool).cloned())
    }

    fn state(&self, seen: &Observation<'_>, stored: &Rebalancer) -> RebalancerState {
        if let Some((state, _)) = lifecycle::open_plan(seen.mesh, &[]) {
            return state;
        }
        let is_filling = self.newcomers.peers().next().is_some();
        let ended = stored.plan.as_ref().and_then(|id| seen.mesh.plan(id));
        let shows_result = ended.is_some_and(|plan| match (plan.purpose, stored.state) {
            (PlanPurpose::Newcomers, RebalancerState::Completed) => is_filling,
            _ => history::rest_after(seen, plan).is_some(),
        });
        if self.relief.draining_since_ms.is_some() {
            RebalancerState::Draining
        } else if shows_result {
            stored.state
        } else if is_filling || self.damping.is_investigating(seen) {
            RebalancerState::Investigating
        } else {
            RebalancerState::Steady
        }
    }

    fn findings(&self, seen: &Observation<'_>) -> Findings {
        let mut outside = self.outliers(seen);
        let outside_count = u32::try_from(outside.len()).unwrap_or(u32::MAX);
        outside.truncate(Findings::OUTSIDE_MAX);
        let mut guardrails = match seen.mesh.executing_plan() {
            Some(plan) => Vec::from_iter(execution::halt(plan)),
            None => distinct(self.guardrails(seen)),
        };
        guardrails.truncate(Findings::GUARDRAILS_MAX);
        Findings {
            outside,
            outside_count,
            guardrails,
            newcomers: self.newcomers.records(),
        }
    }

    /// Returns the rules that make newcomers and peers beyond the trigger wait.
    fn guardrails(&self, seen: &Observation<'_>) -> Vec<Guardrail> {
        let mut guardrails = Vec::new();
        if self.damping.due().next().is_some() {
            guardrails.extend(relief::mesh_guardrails(seen, &self.damping));
            guardrails.extend(
                self.damping
                    .due()
                    .filter_map(|(peer, _)| self.pool_guardrail(seen, peer)),
            );
            guardrails.extend_from_slice(&self.relief.obstacles);
        }
        guardrails.extend(
            self.newcomers
                .peers()
                .filter_map(|peer| self.fill_guardrail(seen, peer)),
        );
        let is_current =
            |obstacle: &&Guardrail| obstacle.peer.as_ref().is_some_and(|peer| self.newcomers.contains(peer));
        guardrails.extend(self.fills.obstacles.iter().filter(is_current).cloned());
        // A hold time would promise a plan that never comes.
        if relief::mode(seen) == RebalanceMode::Off {
            let waits = self.damping.is_investigating(seen)
                && self.damping.outside().any(|(peer, _)| !self.newcomers.contains(peer));
            guardrails.extend(waits.then(|| Guardrail::new(GuardrailRule::ModeOff, 0, 0)));
            return guardrails;
        }
        let holding = self
            .damping
            .outside()
            .filter(|(peer, timers)| timers.beyond_since_ms.is_some() && !self.newcomers.contains(peer));
        let holds = holding.filter_map(|(peer, _)| self.damping.guardrail(seen, peer));
        guardrails.extend(holds.filter(|guardrail| guardrail.rule == GuardrailRule::Hold));
        guardrails
    }

    /// Returns the peers outside their band: due peers first, then the farthest. A newcomer counts against its full share.
    fn outliers(&self, seen: &Observation<'_>) -> Vec<Outlier> {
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
                let (load, mesh_time_ms) = (seen.smoothed.peer(peer)?, self.newcomers.ramp_since_ms(peer)?);
                let percent = percent_filled(load);
                let since = Stamp {
                    mesh_time_ms,
                    wall_ms: seen.wall_ms(mesh_time_ms),
                };
                let is_outside = u64::from(percent) + self.damping.thresholds(seen, load).band < 100;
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

/// Keeps the first guardrail of each rule, peer and namespace.
pub(super) fn distinct(mut guardrails: Vec<Guardrail>) -> Vec<Guardrail> {
    let mut hits = BTreeSet::new();
    guardrails.retain(|guardrail| hits.insert((guardrail.rule, guardrail.peer.clone(), guardrail.namespace.clone())));
    guardrails
}
