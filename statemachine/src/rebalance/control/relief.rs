//! Makes the plans for load, once peers are due and no rule makes them wait.

use std::collections::{BTreeMap, BTreeSet};

use super::{Observation, damping::Damping, history};
use crate::{
    PeerId,
    rebalance::planner::{self, Goal},
    record::{Guardrail, GuardrailRule, MoveReason, PlanBody, RebalanceMode},
};

/// The shortest time between two runs of the planner.
const RETRY_MS: u64 = 10_000;

/// The progress toward the next plan for load.
#[derive(Debug, Default, Clone)]
pub(super) struct Relief {
    /// Mesh time at which the state `draining` began.
    pub draining_since_ms: Option<u64>,
    /// The rules that left the last attempt without moves.
    pub obstacles: Vec<Guardrail>,
    next_attempt_ms: u64,
}

impl Relief {
    /// Returns a plan for the `ready` peers, if their running moves have ended and a move would help.
    pub fn next_plan(
        &mut self,
        input: &Observation<'_>,
        damping: &Damping,
        mut ready: BTreeSet<PeerId>,
    ) -> Option<PlanBody> {
        if ready.is_empty() {
            self.draining_since_ms = None;
            self.obstacles.clear();
            return None;
        }
        let settling = self.settling_guardrails(input, &ready);
        ready.retain(|peer| !settling.contains_key(&input.pool_of(peer)));
        if ready.is_empty() {
            self.draining_since_ms.get_or_insert(input.now_ms());
            self.obstacles = settling.into_values().collect();
            return None;
        }
        // The average lags. If the latest reports contradict it, the imbalance may be over already.
        let is_confirmed = damping
            .due()
            .any(|(peer, timers)| timers.is_confirmed && ready.contains(peer));
        if input.now_ms() < self.next_attempt_ms || !is_confirmed {
            return None;
        }
        let request = input.request(Goal::Due(ready), history::beyond_rest_ms(input));
        let mut body = planner::plan(input.mesh, input.smoothed, &request);
        contain_unrelieved(input, damping, &mut body);
        self.next_attempt_ms = input.now_ms() + RETRY_MS;
        if body.moves.is_empty() {
            (self.draining_since_ms, self.obstacles) = (None, body.not_moved);
            return None;
        }
        self.draining_since_ms.get_or_insert(input.now_ms());
        self.obstacles.clear();
        Some(body)
    }

    /// Returns the guardrail of one due peer with running moves in each pool. The wait ends after the two steps of a move.
    fn settling_guardrails(
        &self,
        input: &Observation<'_>,
        due: &BTreeSet<PeerId>,
    ) -> BTreeMap<Option<usize>, Guardrail> {
        let waited_ms = self.draining_since_ms.map_or(0, |since_ms| input.elapsed_ms(since_ms));
        let peers = input.mesh.moving_shards().filter_map(|shard| {
            let step_ms = input.mesh.namespace(&shard.id.namespace)?.spec.policy.step_ms;
            let mut ends = shard.owner.iter().chain([&shard.moving.as_ref()?.to]);
            ends.find(|peer| waited_ms < 2 * step_ms && due.contains(*peer))
        });
        let mut pools = BTreeMap::new();
        for peer in peers {
            let first = || Guardrail::new(GuardrailRule::MovesSettling, 0, 0).for_peer(peer);
            let guardrail = pools.entry(input.pool_of(peer)).or_insert_with(first);
            guardrail.measured += u64::from(guardrail.peer.as_ref() == Some(peer));
        }
        pools
    }
}

/// Ends a pool's moves at the first one that relieves no overloaded peer, if the pool has an unrelieved peer.
///
/// The dropped moves would only make room for load that may never arrive. If that peer's reports are wrong, they would
/// unbalance all other peers.
fn contain_unrelieved(input: &Observation<'_>, damping: &Damping, body: &mut PlanBody) {
    let overloaded: BTreeSet<&PeerId> = damping
        .due()
        .filter(|(_, timers)| timers.percent > 100)
        .map(|(peer, _)| peer)
        .collect();
    for guardrail in history::unrelieved_peers(input) {
        let pool = guardrail.peer.as_ref().and_then(|peer| input.pool_of(peer));
        let mut is_cut = false;
        body.moves.retain(|planned| {
            let is_in_pool = input.pool_of(&planned.from) == pool;
            is_cut |= is_in_pool && planned.reason != MoveReason::SwapBack && !overloaded.contains(&planned.from);
            !(is_in_pool && is_cut)
        });
        if is_cut {
            body.not_moved.insert(0, guardrail);
            body.not_moved.truncate(PlanBody::NOT_MOVED_MAX);
        }
    }
}

/// Returns the setting `rebalance.mode`.
pub(super) fn mode(input: &Observation<'_>) -> RebalanceMode {
    RebalanceMode::from_setting(input.mesh.settings().rebalance_mode)
}

/// Returns the rules that keep the controller from making a plan for load in any pool.
pub(super) fn mesh_guardrails(input: &Observation<'_>) -> Vec<Guardrail> {
    if mode(input) == RebalanceMode::Off {
        return vec![Guardrail::new(GuardrailRule::ModeOff, 0, 0)];
    }
    let unknown = input.unknown_scorers().len() as u64;
    let unknown = (unknown > 0).then(|| Guardrail::new(GuardrailRule::UnknownScorer, unknown, 0));
    unknown.into_iter().chain(input.scorer_failure()).collect()
}
