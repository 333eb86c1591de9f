//! Makes the plans that fill newcomers, in steps along their ramp.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Observation,
    newcomers::{Newcomers, is_underfilled},
};
use crate::{
    PeerId,
    load::MEAN_SHARD_POINTS,
    rebalance::{
        planner::{self, Goal, PlanRequest},
        resize::Resizer,
    },
    record::{Guardrail, GuardrailRule, PlanBody, PlanPurpose},
};

/// The number of plans that fill a newcomer during its ramp.
const RAMP_STEPS: u64 = 6;
/// The wait after an attempt that moved nothing.
const RETRY_MS: u64 = 5_000;

/// The schedule of fills.
#[derive(Debug, Default, Clone)]
pub(super) struct Fills {
    /// The newcomers that an attempt has included. Any other newcomer is planned for at once.
    attempted: BTreeSet<PeerId>,
    attempted_ms: u64,
    /// The rules that kept newcomers below their share in the last attempt.
    pub obstacles: Vec<Guardrail>,
}

impl Fills {
    /// Returns the next fill for the `ready` newcomers, if it is time for one. Removes those that are as full as they can be.
    pub fn next_plan(
        &mut self,
        input: &Observation<'_>,
        newcomers: &mut Newcomers,
        resizer: &Resizer,
        ready: BTreeSet<PeerId>,
    ) -> Option<PlanBody> {
        let ramp_ms = input.mesh.settings().rebalance_ramp_ms;
        let ramp_ends_ms = ready
            .iter()
            .filter_map(|peer| Some(newcomers.ramp_since_ms(peer)? + ramp_ms));
        let next_ms = ramp_ends_ms.map(|end_ms| self.next_attempt_ms(input, end_ms)).min()?;
        if input.now_ms() < next_ms && ready.is_subset(&self.attempted) {
            return None;
        }
        let request = input.request(Goal::Newcomers(ready.clone()), 0);
        let is_settling = |peer| newcomers.refills.is_settling(input, input.pool_of(peer));
        let loads = match ready.iter().any(is_settling) {
            true => input.recent,
            false => input.smoothed,
        };
        let mut body = planner::plan(input.mesh, loads, &request);
        // The average lags behind a change of load, and may show a newcomer as full too early.
        let short: BTreeSet<PeerId> = ready
            .iter()
            .filter(|peer| is_underfilled(input, peer))
            .cloned()
            .collect();
        if body.moves.is_empty() && body.not_moved.is_empty() && !short.is_empty() {
            let goal = Goal::Newcomers(short);
            body = planner::plan(input.mesh, input.recent, &PlanRequest { goal, ..request });
        }
        limit_by_count(input, &ready, &mut body);
        // During a ramp, a share that is too small for the next shard is no obstacle: it still grows.
        body.not_moved.retain(|obstacle| {
            let ramp = obstacle.peer.as_ref().and_then(|peer| newcomers.ramp(input, peer));
            ramp.is_none() || !matches!(obstacle.rule, GuardrailRule::NoRoom | GuardrailRule::Gain)
        });
        if body.moves.is_empty() {
            for peer in &ready {
                let is_ramped = newcomers
                    .ramp_since_ms(peer)
                    .is_some_and(|since_ms| input.elapsed_ms(since_ms) >= ramp_ms);
                let mut obstacles = body
                    .not_moved
                    .iter()
                    .filter(|obstacle| obstacle.peer.as_ref() == Some(peer));
                let is_spreading = |pool| resizer.is_spreading(input.smoothed, pool, 0);
                if is_ramped
                    && !input.pool_of(peer).is_some_and(is_spreading)
                    && obstacles.all(|obstacle| is_lasting(obstacle.rule))
                {
                    newcomers.remove(peer);
                }
            }
        }
        let obstacles = if body.moves.is_empty() {
            body.not_moved.clone()
        } else {
            Vec::new()
        };
        self.attempted.retain(|peer| newcomers.contains(peer));
        self.attempted.extend(ready);
        (self.attempted_ms, self.obstacles) = (input.now_ms(), obstacles);
        Some(body).filter(|body| !body.moves.is_empty())
    }

    /// Returns the time of the next attempt for a newcomer whose ramp ends at `ramp_end_ms`.
    fn next_attempt_ms(&self, input: &Observation<'_>, ramp_end_ms: u64) -> u64 {
        if self.attempted_ms < ramp_end_ms {
            return ramp_end_ms.min(self.attempted_ms + input.mesh.settings().rebalance_ramp_ms / RAMP_STEPS);
        }
        // A fill that was cut short by the size of a plan continues at once.
        let mut since_attempt = input
            .mesh
            .plans_before(None)
            .take_while(|plan| plan.created_ms >= self.attempted_ms);
        match since_attempt.any(|plan| plan.purpose == PlanPurpose::Newcomers && plan.progress().done > 0) {
            true => self.attempted_ms + 1,
            false => self.attempted_ms + RETRY_MS,
        }
    }
}

/// Limits a newcomer to its ramped number of shards if it reports less than half the load that its shards suggest.
///
/// Its traffic or its figures lag behind the moves. By load alone, every step would fill it from zero again.
fn limit_by_count(input: &Observation<'_>, newcomers: &BTreeSet<PeerId>, body: &mut PlanBody) {
    let lagging = newcomers
        .iter()
        .filter_map(|id| input.recent.peer(id))
        .filter(|peer| peer.load < peer.shards * MEAN_SHARD_POINTS / 2);
    let slots = lagging.map(|peer| {
        (
            &peer.id,
            (peer.count_share * peer.ramp / 1_000).saturating_sub(peer.shards),
        )
    });
    let mut slots: BTreeMap<&PeerId, u64> = slots.collect();
    body.moves.retain(|planned| match slots.get_mut(&planned.to) {
        None => true,
        Some(0) => false,
        Some(left) => {
            *left -= 1;
            true
        }
    });
}

/// Returns true if a rule follows from the sizes and places of the shards, so that waiting does not help.
fn is_lasting(rule: GuardrailRule) -> bool {
    use GuardrailRule::{CountMax, Gain, HotShard, NoRoom, Region, Selector, Zone};
    matches!(rule, CountMax | Gain | HotShard | NoRoom | Region | Selector | Zone)
}
