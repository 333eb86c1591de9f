//! The controller's account of the fleet: its state, its findings and the figures for metrics.

use std::{cmp::Reverse, collections::BTreeSet};

use super::{Control, Observation, execution, history, newcomers::percent_filled, relief};
use crate::{
    PeerId, Stamp,
    rebalance::lifecycle,
    record::{
        Findings, Guardrail, GuardrailRule, Outlier, PlanBody, PlanPurpose, RebalanceMode, Rebalancer, RebalancerState,
    },
};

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
    /// The isolated keys that are too hot for their servers.
    pub hot_keys: u64,
}

impl Control {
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
            hot_keys: self.hot_key_count(),
        }
    }

    pub(super) fn state(&self, input: &Observation<'_>, stored: &Rebalancer) -> RebalancerState {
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

    pub(super) fn findings(&self, input: &Observation<'_>) -> Findings {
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

/// Keeps the first guardrail of each rule, peer, namespace and key.
pub(super) fn dedup_guardrails(mut guardrails: Vec<Guardrail>) -> Vec<Guardrail> {
    let mut hits = BTreeSet::new();
    guardrails.retain(|hit| hits.insert((hit.rule, hit.peer.clone(), hit.namespace.clone(), hit.key_hash)));
    guardrails
}
