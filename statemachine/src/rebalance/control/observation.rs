//! The controller's input.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    MeshState, PeerId, Stamp,
    load::{Loads, Scorers},
    plan::{
        gate::{Gate, Wait},
        move_backoff::MoveBackoff,
    },
    presence::Reports,
    rebalance::planner::{Goal, PlanRequest},
    record::{Guardrail, GuardrailRule, NamespacePhase, weighted_telemetry},
};

/// The mesh and its load at one moment, as the leader sees them.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'a> {
    /// The replicated state.
    pub mesh: &'a MeshState,
    /// The peers' latest reports.
    pub reports: &'a Reports,
    /// Loads at this state, by the latest reports.
    pub recent: &'a Loads,
    /// Loads at this state, averaged over minutes.
    pub smoothed: &'a Loads,
    /// The leader's scorers.
    pub scorers: &'a Scorers,
    /// The leader's memory of failed moves.
    pub backoff: &'a MoveBackoff,
    /// The leader's clocks.
    pub now: Stamp,
}

impl Observation<'_> {
    pub(super) fn now_ms(&self) -> u64 {
        self.now.mesh_time_ms
    }

    pub(super) fn elapsed_ms(&self, since_ms: u64) -> u64 {
        self.now_ms().saturating_sub(since_ms)
    }

    /// Converts a mesh time to wall time.
    pub(super) fn wall_ms(&self, mesh_time_ms: u64) -> u64 {
        self.now
            .wall_ms
            .saturating_add(mesh_time_ms)
            .saturating_sub(self.now_ms())
    }

    /// Returns the guardrail of a wait that began at `since_ms`, or none if the wait is over.
    pub(super) fn wait_guardrail(&self, rule: GuardrailRule, since_ms: u64, length_ms: u64) -> Option<Guardrail> {
        let elapsed_ms = self.elapsed_ms(since_ms);
        let until_ms = self.wall_ms(since_ms.saturating_add(length_ms));
        (elapsed_ms < length_ms).then(|| Guardrail::new(rule, elapsed_ms, length_ms).until(until_ms))
    }

    pub(super) fn pool_of(&self, peer: &PeerId) -> Option<usize> {
        self.smoothed.peer(peer)?.pool
    }

    /// Returns the pools whose shares cannot be judged now, each with the reason.
    pub(super) fn unsettled_pools(&self) -> BTreeMap<usize, Guardrail> {
        let unheard = self
            .smoothed
            .pools()
            .iter()
            .enumerate()
            .filter(|(_, pool)| pool.unreported > 0);
        let unheard = unheard.map(|(index, pool)| {
            (
                index,
                Guardrail::new(GuardrailRule::NotHeard, pool.unreported.into(), 0),
            )
        });
        let namespaces = self.mesh.namespaces_after(None);
        let partial = namespaces
            .filter(|namespace| matches!(namespace.phase, NamespacePhase::Creating | NamespacePhase::Deleting));
        let partial = partial.filter_map(|namespace| {
            let busy = Guardrail::new(GuardrailRule::NamespaceBusy, 0, 0).in_namespace(&namespace.id);
            Some((self.smoothed.namespace_pool(&namespace.id)?, busy))
        });
        unheard.chain(partial).collect()
    }

    /// Returns the scorers that have a weight and are not registered on this node.
    pub(super) fn unknown_scorers(&self) -> Vec<&str> {
        let known: BTreeSet<&str> = self.scorers.names().collect();
        let weights = self.mesh.settings().scorer_weights();
        weights
            .filter(|(name, weight)| *weight > 0 && !known.contains(name) && weighted_telemetry(name).is_none())
            .map(|(name, _)| name)
            .collect()
    }

    /// Returns a guardrail if the loads lack a weighted scorer because of a panic.
    pub(super) fn scorer_failure(&self) -> Option<Guardrail> {
        let suspended = self.scorers.suspended(self.mesh.settings());
        (!suspended.is_empty()).then(|| Guardrail::new(GuardrailRule::ScorerFailed, 0, 0))
    }

    pub(super) fn gate(&self) -> Gate<'_> {
        Gate::new(self.mesh, self.backoff, self.now_ms())
    }

    /// Builds a request for a plan over all namespaces. A peer that refused a move is left out for `extra_ms` after its backoff.
    pub(super) fn request(&self, goal: Goal, extra_ms: u64) -> PlanRequest {
        let (gate, failed) = (self.gate(), self.backoff.shards.failed());
        let failed = BTreeSet::from_iter(failed.chain(self.mesh.braked_shards(self.now_ms())).cloned());
        let shards = failed.iter().filter_map(|id| self.mesh.shard(id));
        let waiting = shards.filter(|shard| gate.check(shard, None).is_err_and(Wait::is_for_shard));
        PlanRequest {
            goal,
            namespace: None,
            avoided: self.backoff.peers_left_out_of_plans(extra_ms, self.now_ms()),
            waiting: waiting.map(|shard| shard.id.clone()).collect(),
            failed,
            now_ms: self.now_ms(),
            wall_ms: self.now.wall_ms,
        }
    }
}
