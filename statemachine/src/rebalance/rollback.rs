//! Builds the inverse of a plan that has ended.

use std::collections::BTreeMap;

use super::{
    Policy,
    eligibility::{Eligibility, Obstacle},
    healthy_copies,
};
use crate::{
    MeshState, Stamp,
    record::{Guardrail, GuardrailRule, MoveReason, MoveState, Plan, PlanBody, PlanPurpose, PlannedMove, SkipReason},
};

/// Returns the moves that undo a plan, last move first. Shards that cannot return are counted in `not_moved`.
///
/// Apply has no load reports, so the loads are those that the plan was made with.
pub(crate) fn inverse(mesh: &MeshState, plan: &Plan, body: &PlanBody, now: Stamp) -> PlanBody {
    let mut eligibility = Eligibility::new(mesh, PlanPurpose::Rollback, now);
    let (mut shares, mut moves, mut blocked) = (body.before.clone(), Vec::new(), BTreeMap::new());
    for (index, planned) in (0..).zip(&body.moves) {
        if !matches!(plan.move_state(index), MoveState::Done | MoveState::Moving) {
            continue;
        }
        let at_rest = mesh.shard(&planned.shard).filter(|shard| shard.moving.is_none());
        let has_returned = at_rest.is_some_and(|shard| shard.owner.as_ref() == Some(&planned.from));
        if has_returned {
            continue;
        }
        planned.shift_load(&mut shares);
        let back = PlannedMove {
            epoch: planned.epoch.saturating_add(1),
            from: planned.to.clone(),
            to: planned.from.clone(),
            reason: MoveReason::Undo,
            ..planned.clone()
        };
        match eligibility.check(&back) {
            Ok(_) | Err(Obstacle::Wait(_)) => moves.push(back),
            Err(Obstacle::Skip(reason)) => *blocked.entry(guardrail(mesh, &back, reason)).or_insert(0) += 1,
        }
    }
    moves.reverse();
    let mut arriving = BTreeMap::new();
    for (shard, moving) in mesh
        .moving_shards()
        .filter_map(|shard| Some((shard, shard.moving.as_ref()?)))
    {
        for (peer, change) in shard.owner.iter().map(|owner| (owner, -1)).chain([(&moving.to, 1)]) {
            *arriving.entry(peer).or_insert(0_i64) += change;
        }
    }
    for share in &mut shares {
        let arriving = arriving.get(&share.peer).copied().unwrap_or_default();
        share.shards = u32::try_from(mesh.owned_count(&share.peer).saturating_add_signed(arriving)).unwrap_or(u32::MAX);
    }
    let not_moved =
        blocked.into_iter().map(
            |(guardrail, measured)| match guardrail.rule == GuardrailRule::HealthyCopies {
                true => guardrail,
                false => Guardrail { measured, ..guardrail },
            },
        );
    PlanBody::new(shares, moves, not_moved.collect())
}

/// Returns the rule that keeps a shard from returning.
fn guardrail(mesh: &MeshState, back: &PlannedMove, reason: SkipReason) -> Guardrail {
    let namespace = &back.shard.namespace;
    let guardrail = match reason {
        SkipReason::HealthyCopies => {
            let healthy = mesh.shard(&back.shard).map_or(0, |shard| healthy_copies(mesh, shard));
            let needed = mesh
                .namespace(namespace)
                .map_or(0, |found| Policy::of(mesh, found).healthy_copies_min);
            Guardrail::new(GuardrailRule::HealthyCopies, healthy, needed)
        }
        SkipReason::ShardHeld => Guardrail::new(GuardrailRule::ShardHeld, 0, 0),
        SkipReason::NamespaceBusy | SkipReason::ShardDeleted => Guardrail::new(GuardrailRule::NamespaceBusy, 0, 0),
        SkipReason::SourceLeaving => Guardrail::new(GuardrailRule::RepairFirst, 0, 0),
        SkipReason::TargetUnavailable | SkipReason::TargetUnfit => Guardrail::new(GuardrailRule::Unavailable, 0, 0),
        // Of these, only the first occurs in a rollback.
        SkipReason::ShardChanged(_)
        | SkipReason::PlanEnded
        | SkipReason::ShardRest
        | SkipReason::NamespaceDisabled
        | SkipReason::WindowClosed
        | SkipReason::Zone
        | SkipReason::Region
        | SkipReason::SwapBroken => Guardrail::new(GuardrailRule::MovedOn, 0, 0),
    };
    guardrail.for_peer(&back.to).in_namespace(namespace)
}
