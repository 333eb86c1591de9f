//! Checks a planned move against the mesh as it is now, which may differ from the mesh that it was planned for.

use std::collections::{BTreeMap, BTreeSet};

use super::{Policy, healthy_copies};
use crate::{
    MeshState, NamespaceId, PeerId, Stamp,
    plan::shards::{PlacementStatus, may_keep_shards, placement_status},
    record::{
        Guardrail, GuardrailRule, Health, MoveCause, Namespace, NamespacePhase, Peer, PlanPurpose, PlannedMove, Shard,
        ShardStatus, SkipReason, StrategyKind,
    },
    state::PeerFilter,
};

/// The reason why a move cannot begin.
pub(crate) enum Obstacle {
    /// The move is invalid.
    Skip(SkipReason),
    /// The obstacle ends by itself, and the move may be valid then.
    Wait(Guardrail),
}

/// Checks the moves of one plan at one time.
pub(crate) struct Eligibility<'a> {
    mesh: &'a MeshState,
    purpose: PlanPurpose,
    now: Stamp,
    about_to_drain: BTreeSet<&'a PeerId>,
    /// Parsed once per namespace.
    rules: BTreeMap<&'a NamespaceId, (Policy, PeerFilter<'a>)>,
}

impl<'a> Eligibility<'a> {
    pub(crate) fn new(mesh: &'a MeshState, purpose: PlanPurpose, now: Stamp) -> Self {
        Self {
            mesh,
            purpose,
            now,
            about_to_drain: mesh.peers_queued_for_drain(),
            rules: BTreeMap::new(),
        }
    }

    /// Returns the shard if its move may begin. Concurrency limits are not checked.
    pub(crate) fn check(&mut self, planned: &PlannedMove) -> Result<&'a Shard, Obstacle> {
        let mesh = self.mesh;
        let (namespace, shard) = self.unchanged_shard(planned)?;
        let mut holders = [&planned.from, &planned.to].into_iter().chain(&shard.replicas);
        if let Some(suspect) = holders.find(|id| mesh.peer(id).is_some_and(|peer| peer.health == Health::Suspect)) {
            return Err(Obstacle::Wait(
                Guardrail::new(GuardrailRule::Suspect, 1, 0).for_peer(suspect),
            ));
        }
        let rules = self.rules.entry(&namespace.id);
        let (policy, holders) = &*rules.or_insert_with(|| {
            (
                Policy::of(mesh, namespace),
                PeerFilter::new(mesh, namespace, &namespace.spec),
            )
        });
        let target = mesh.peer(&planned.to).filter(|peer| {
            holders.matches(peer)
                && placement_status(peer) == PlacementStatus::AcceptsShards
                && !self.about_to_drain.contains(&peer.id)
        });
        let target = target.ok_or(Obstacle::Skip(SkipReason::TargetUnavailable))?;
        // A rollback restores an earlier placement, so the rules for choosing a new one do not apply.
        let (chosen, for_load) = (self.purpose != PlanPurpose::Rollback, self.purpose == PlanPurpose::Load);
        let reason = if !may_keep_shards(mesh, &planned.from) {
            SkipReason::SourceLeaving
        } else if healthy_copies(mesh, shard) < policy.healthy_copies_min {
            SkipReason::HealthyCopies
        } else if chosen && !policy.enabled {
            SkipReason::NamespaceDisabled
        } else if chosen && crowds_zone(mesh, shard, target) {
            SkipReason::Zone
        } else if chosen && leaves_region(mesh, namespace, &planned.from, target) {
            SkipReason::Region
        } else if for_load && !policy.window.is_open(self.now.wall_ms) {
            SkipReason::WindowClosed
        } else if for_load && policy.rest_left_ms(shard, self.now.mesh_time_ms) > 0 {
            SkipReason::ShardRest
        } else {
            return Ok(shard);
        };
        Err(Obstacle::Skip(reason))
    }

    /// Returns the shard and its namespace if both are active, and the shard is as it was planned.
    fn unchanged_shard(&self, planned: &PlannedMove) -> Result<(&'a Namespace, &'a Shard), Obstacle> {
        let skip = |reason| Err(Obstacle::Skip(reason));
        let found = self
            .mesh
            .namespace(&planned.shard.namespace)
            .zip(self.mesh.shard(&planned.shard));
        let Some((namespace, shard)) = found else {
            return skip(SkipReason::ShardDeleted);
        };
        match namespace.phase {
            NamespacePhase::Active => {}
            NamespacePhase::Deleting => return skip(SkipReason::ShardDeleted),
            NamespacePhase::Creating | NamespacePhase::Reshaping => return skip(SkipReason::NamespaceBusy),
        }
        // A rollback may be made while the last moves of a cancelled plan are in flight.
        if shard.epoch.saturating_add(1) == planned.epoch && is_balancing_to(shard, &planned.from) {
            return Err(Obstacle::Wait(
                Guardrail::new(GuardrailRule::MovesSettling, 1, 0).for_peer(&planned.from),
            ));
        }
        let as_planned = shard.epoch == planned.epoch && shard.owner.as_ref() == Some(&planned.from);
        match shard.status {
            ShardStatus::Active if as_planned => Ok((namespace, shard)),
            ShardStatus::Active | ShardStatus::Moving => skip(SkipReason::ShardChanged(shard.meta.changed.revision)),
            ShardStatus::Paused | ShardStatus::Disabled => skip(SkipReason::ShardHeld),
        }
    }
}

/// Returns true if a plan is moving the shard to the peer.
pub(crate) fn is_balancing_to(shard: &Shard, peer: &PeerId) -> bool {
    shard
        .moving
        .as_ref()
        .is_some_and(|moving| moving.cause == MoveCause::Balanced && moving.to == *peer)
}

/// Returns true if a move would bring a shard's owner into the zone of one of its copies.
///
/// A target that holds a copy changes places with the owner, so the zones stay the same.
#[must_use]
pub fn crowds_zone(mesh: &MeshState, shard: &Shard, target: &Peer) -> bool {
    let is_in_zone = |id: &PeerId| {
        let spec = mesh.peer(id).map(|peer| &peer.spec);
        spec.is_some_and(|spec| spec.zone == target.spec.zone && spec.region == target.spec.region)
    };
    !target.spec.zone.is_empty()
        && !shard.replicas.contains(&target.id)
        && shard.replicas.iter().any(is_in_zone)
        && !shard.owner.as_ref().is_some_and(is_in_zone)
}

fn leaves_region(mesh: &MeshState, namespace: &Namespace, from: &PeerId, target: &Peer) -> bool {
    let region = &namespace.spec.region;
    let has_preference = namespace.spec.strategy == StrategyKind::Locality && !region.is_empty();
    has_preference && target.spec.region != *region && mesh.peer(from).is_some_and(|peer| peer.spec.region == *region)
}
