//! Connects the resizing of elastic shards to the controller's incidents, waits and plans.

use super::{Control, Observation, history, relief};
use crate::{
    Command, CreatePlan, NamespaceId, PeerId,
    rebalance::{lifecycle::EXECUTING_MAX, planner, resize},
    record::{Guardrail, GuardrailRule, PlanPurpose},
};

impl Control {
    /// Returns the splits, merges and changes of readers. They do not depend on `rebalance.mode`.
    pub(super) fn plan_resizes(&mut self, input: &Observation<'_>) -> Vec<Command> {
        let facts = resize::Input {
            mesh: input.mesh,
            reports: input.reports,
            recent: input.recent,
            smoothed: input.smoothed,
            now: input.now,
        };
        let mut resizer = std::mem::take(&mut self.resizer);
        let commands = resizer.step(&facts, |pool| self.merge_guardrail(input, pool));
        self.resizer = resizer;
        commands
    }

    /// Returns the rule that keeps a pool's shards from merging. Load that fell in an incident is likely to return.
    fn merge_guardrail(&self, input: &Observation<'_>, pool: usize) -> Option<Guardrail> {
        self.throttle(pool)
            .or_else(|| self.incidents.rest_guardrail(input, pool))
    }

    /// Returns a plan that gathers cold neighbours, in a pool where no other plan is open or would have to wait.
    pub(super) fn plan_gather(&mut self, input: &Observation<'_>) -> Option<Command> {
        let mut namespaces = self.resizer.take_cold_pairs().into_iter();
        namespaces.find_map(|(id, pairs)| {
            self.may_gather(input, &id).then_some(())?;
            let request = input.request(planner::Goal::default(), history::beyond_rest_ms(input));
            Some(Command::from(CreatePlan {
                purpose: PlanPurpose::Load,
                body: planner::gather(input.mesh, input.smoothed, &id, &pairs, &request, input.now)?,
                namespace: Some(id),
            }))
        })
    }

    fn may_gather(&self, input: &Observation<'_>, namespace: &NamespaceId) -> bool {
        let Some(pool) = input.smoothed.namespace_pool(namespace) else {
            return false;
        };
        let open = input.mesh.pending_plans().chain(input.mesh.executing_plans());
        // Half of the open plans are left for relief and fills.
        open.count() < EXECUTING_MAX / 2
            && self.plans.is_idle(pool)
            && self.merge_guardrail(input, pool).is_none()
            && self.newcomers.peers().all(|peer| input.pool_of(peer) != Some(pool))
            && relief::mesh_guardrails(input).is_empty()
    }

    /// Returns the rules that keep elastic shards as they are, in one peer's pool or in all: those of hot keys, and the others.
    pub(super) fn resize_guardrails(
        &self,
        input: &Observation<'_>,
        peer: Option<&PeerId>,
    ) -> (Vec<Guardrail>, Vec<Guardrail>) {
        let applies = |guardrail: &Guardrail| match (peer, guardrail.key_hash) {
            (None, _) => true,
            (Some(_), Some(_)) => guardrail.peer.as_ref() == peer,
            (Some(peer), None) => {
                let namespace = guardrail.namespace.as_ref();
                namespace.and_then(|id| input.smoothed.namespace_pool(id)) == input.pool_of(peer)
            }
        };
        let guardrails = self.resizer.guardrails().filter(applies);
        guardrails.partition(|guardrail| guardrail.key_hash.is_some())
    }

    /// Counts the hot keys whose owners stay overloaded, because of writes or for lack of readers.
    pub(super) fn hot_key_count(&self) -> u64 {
        let guardrails = self.resizer.guardrails();
        let hot =
            guardrails.filter(|guardrail| matches!(guardrail.rule, GuardrailRule::HotKey | GuardrailRule::ReadersMax));
        let mut keys = Vec::from_iter(hot.map(|guardrail| (guardrail.namespace, guardrail.key_hash)));
        keys.dedup();
        keys.len() as u64
    }
}
