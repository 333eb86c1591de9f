//! Finds the pools in which no plan may begin a move: peers are silent, shards are unserved, or a drain goes first.

use std::collections::BTreeMap;

use super::Observation;
use crate::{
    NamespaceId,
    load::{Exclusion, PeerLoad, eligible_owners},
    presence::Census,
    record::{Guardrail, GuardrailRule, Health, Peer, ShardId, ShardStatus},
};

/// The current incidents, and the ends of earlier ones.
#[derive(Debug, Default, Clone)]
pub(super) struct Incidents {
    /// The most severe throttle of each pool.
    throttles: BTreeMap<usize, Guardrail>,
    /// Mesh time of the last incident. It is kept by namespace, because pools have no lasting name.
    last_ms: BTreeMap<NamespaceId, u64>,
    /// `last_ms` by pool.
    pool_last_ms: BTreeMap<usize, u64>,
}

/// Returns true if `rebalance.incident_rest` follows a throttle. A drain or a hand-over is no incident.
pub(super) fn is_incident(rule: GuardrailRule) -> bool {
    matches!(
        rule,
        GuardrailRule::MassSilence | GuardrailRule::Suspect | GuardrailRule::Unowned
    )
}

impl Incidents {
    /// Continues the rest that the previous leader stored. The record does not name the pool, so all pools rest.
    pub fn resume(input: &Observation<'_>, guardrails: &[Guardrail]) -> Self {
        let ends = guardrails.iter().filter_map(|guardrail| match guardrail.rule {
            GuardrailRule::IncidentRest => {
                let left_ms = guardrail.retry_wall_ms?.saturating_sub(input.now.wall_ms);
                Some(input.now_ms().saturating_sub(guardrail.limit.saturating_sub(left_ms)))
            }
            rule => is_incident(rule).then_some(input.now_ms()),
        });
        let end_ms = ends.max();
        let last_ms = input
            .mesh
            .namespaces_after(None)
            .filter_map(|namespace| Some((namespace.id.clone(), end_ms?)));
        Self {
            last_ms: last_ms.collect(),
            ..Self::default()
        }
    }

    pub fn observe(&mut self, input: &Observation<'_>) {
        let mesh = input.mesh;
        let peers = mesh.peers_after(None).zip(input.recent.peers());
        let leaving = peers.filter(|(peer, load)| load.shards > 0 && is_leaving(peer, load));
        let leaving = leaving.flat_map(|(peer, _)| mesh.owned_by(&peer.id));
        let dead = input.recent.peers().iter();
        let dead = dead.filter(|load| load.shards > 0 && load.exclusion == Some(Exclusion::Dead));
        let dead = || dead.clone().flat_map(|load| mesh.owned_by(&load.id));
        self.throttles = count_shards_to_place(input, GuardrailRule::RepairFirst, leaving);
        // The first placement of a shard goes before any plan too, but no rest follows it.
        let has_lost_owner = |id: &&ShardId| {
            mesh.shard(id)
                .is_some_and(|shard| shard.moving.is_none() && shard.meta.changed != shard.meta.created)
        };
        let lost = dead().chain(mesh.unowned_shards().filter(has_lost_owner));
        let mut incidents = count_shards_to_place(input, GuardrailRule::Unowned, lost);
        self.throttles.extend(count_shards_to_place(
            input,
            GuardrailRule::Unowned,
            dead().chain(mesh.unowned_shards()),
        ));
        let silences = silence_throttles(input);
        self.throttles.extend(silences.clone());
        incidents.extend(silences);

        self.last_ms.retain(|id, _| mesh.namespace(id).is_some());
        self.pool_last_ms.clear();
        for namespace in mesh.namespaces_after(None) {
            let Some(pool) = input.smoothed.namespace_pool(&namespace.id) else {
                continue;
            };
            if incidents.contains_key(&pool) {
                self.last_ms.insert(namespace.id.clone(), input.now_ms());
            }
            if let Some(last_ms) = self.last_ms.get(&namespace.id) {
                let latest_ms = self.pool_last_ms.entry(pool).or_default();
                *latest_ms = (*latest_ms).max(*last_ms);
            }
        }
    }

    /// Returns the rule that keeps every plan from beginning moves in a pool.
    pub fn throttle(&self, pool: usize) -> Option<Guardrail> {
        self.throttles.get(&pool).cloned()
    }

    /// Returns the rest after a pool's last incident, while it lasts.
    pub fn rest_guardrail(&self, input: &Observation<'_>, pool: usize) -> Option<Guardrail> {
        let rest_ms = input.mesh.settings().rebalance_incident_rest_ms;
        input.wait_guardrail(GuardrailRule::IncidentRest, *self.pool_last_ms.get(&pool)?, rest_ms)
    }
}

/// Returns true if a peer is dead, draining, drained or stopping.
pub(super) fn is_leaving(peer: &Peer, load: &PeerLoad) -> bool {
    peer.must_evacuate() || load.is_stopping()
}

/// Counts shards that need a new owner, by pool. Shards that cannot move are left out: they would block plans forever.
fn count_shards_to_place<'a>(
    input: &Observation<'_>,
    rule: GuardrailRule,
    shards: impl Iterator<Item = &'a ShardId>,
) -> BTreeMap<usize, Guardrail> {
    let mut counts: BTreeMap<&NamespaceId, u64> = BTreeMap::new();
    for shard in shards.filter_map(|id| input.mesh.shard(id)) {
        if matches!(shard.status, ShardStatus::Active | ShardStatus::Moving) {
            *counts.entry(&shard.id.namespace).or_default() += 1;
        }
    }
    let mut pools = BTreeMap::new();
    for (id, count) in counts {
        let (Some(namespace), Some(pool)) = (input.mesh.namespace(id), input.recent.namespace_pool(id)) else {
            continue;
        };
        let accepts = |index: usize| {
            input
                .recent
                .peers()
                .get(index)
                .is_some_and(|peer| peer.accepts_shards())
        };
        if pools.contains_key(&pool) || eligible_owners(input.mesh, namespace).into_iter().any(accepts) {
            pools.entry(pool).or_insert(Guardrail::new(rule, 0, 0)).measured += count;
        }
    }
    pools
}

/// Finds the pools with a suspect peer that owns shards. Mass silence is the reason if a pool has several.
fn silence_throttles(input: &Observation<'_>) -> BTreeMap<usize, Guardrail> {
    let mesh = input.mesh;
    let mut pools = BTreeMap::new();
    for peer in mesh
        .peers_after(None)
        .filter(|peer| peer.health == Health::Suspect && mesh.owned_count(&peer.id) > 0)
    {
        if let Some(pool) = input.pool_of(&peer.id) {
            let first = || Guardrail::new(GuardrailRule::Suspect, 0, 0).for_peer(&peer.id);
            pools.entry(pool).or_insert_with(first).measured += 1;
        }
    }
    if !pools.is_empty()
        && let Some(mass) = Census::of(mesh).mass_silence
    {
        let percent = (mass.silent * 100).div_ceil(mass.total.max(1));
        let guardrail = Guardrail::new(
            GuardrailRule::MassSilence,
            percent,
            mesh.settings().presence_silent_percent_max,
        );
        for throttle in pools.values_mut().filter(|throttle| throttle.measured > 1) {
            throttle.clone_from(&guardrail);
        }
    }
    pools
}
