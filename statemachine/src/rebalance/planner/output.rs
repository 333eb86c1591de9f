//! Translates the search's [`Solution`] into a plan's moves, loads and guardrails.

use super::{
    input::{Input, PeerEntry, Pin},
    search::{HOT_SHARD_PERCENT, Move, Obstacle, Reason, Solution, ratio},
};
use crate::{
    load::{Exclusion, FITNESS_MIN, MEAN_SHARD_POINTS, PeerLoad, Pool, preferred_region},
    record::{Guardrail, GuardrailRule as Rule, MoveReason, PeerShare, PlanBody, PlannedMove},
};

pub fn body(input: &Input, solution: &Solution) -> PlanBody {
    let before = input.peers.iter().filter_map(|peer| share_before(input, peer));
    let moves = solution.moves.iter().map(|step| planned_move(input, *step));
    let not_moved = solution.stuck.iter().filter_map(|(peer, obstacles)| {
        let guardrails = obstacles
            .iter()
            .filter_map(|obstacle| guardrail(input, *peer, *obstacle));
        let guardrails: Vec<Guardrail> = guardrails.collect();
        let held = guardrails
            .iter()
            .filter(|guardrail| guardrail.rule == Rule::ShardHeld)
            .count();
        // If several shards are pinned, report the one that becomes movable first.
        let mut first = guardrails.into_iter().min_by_key(|guardrail| {
            (
                guardrail.retry_wall_ms.unwrap_or(u64::MAX),
                guardrail.rule == Rule::OtherNamespace,
            )
        })?;
        if first.rule == Rule::ShardHeld {
            first.measured = held as u64;
        }
        Some(first.for_peer(&input.peers[*peer].record.id))
    });
    PlanBody::new(before.collect(), moves.collect(), not_moved.collect())
}

/// Returns the fixed-point factor of a pool's figures. Small units need fractions: a share may be 2.5 shards.
fn scale(pool: &Pool) -> u32 {
    if pool.display(MEAN_SHARD_POINTS) < 1_000_000 {
        1_000
    } else {
        1
    }
}

pub fn to_fixed_point(pool: &Pool, points: u64) -> u64 {
    pool.display(points.saturating_mul(scale(pool).into()))
}

fn share_before(input: &Input, peer: &PeerEntry) -> Option<PeerShare> {
    let estimate = peer.estimate.filter(|estimate| input.is_in_scope(estimate))?;
    let pool = input.loads.pool(estimate)?;
    let settled = PeerLoad {
        load: peer.load,
        shards: peer.shards,
        ..estimate.clone()
    };
    (estimate.has_share() || peer.shards > 0).then(|| peer_share(pool, &settled))
}

/// Converts a peer's points to the unit that operators see.
#[must_use]
pub fn peer_share(pool: &Pool, peer: &PeerLoad) -> PeerShare {
    PeerShare {
        peer: peer.id.clone(),
        load: to_fixed_point(pool, peer.load),
        share: to_fixed_point(pool, peer.share),
        shards: u32::try_from(peer.shards).unwrap_or(u32::MAX),
        unit: pool.unit,
        scale: scale(pool),
    }
}

fn planned_move(input: &Input, step: Move) -> PlannedMove {
    let (record, shard) = (input.shards[step.shard], &input.problem.shards[step.shard]);
    let from = &input.peers[shard.owner];
    let pool = from.estimate.and_then(|estimate| input.loads.pool(estimate));
    PlannedMove {
        shard: record.id.clone(),
        epoch: record.epoch,
        from: from.record.id.clone(),
        to: input.peers[step.to].record.id.clone(),
        load: pool.map_or(0, |pool| to_fixed_point(pool, shard.load)),
        reason: match step.reason {
            Reason::Relieve => MoveReason::Relieve,
            Reason::Feed => MoveReason::Feed,
            Reason::Fill => MoveReason::Fill,
            Reason::SwapOut => MoveReason::SwapOut,
            Reason::SwapBack => MoveReason::SwapBack,
        },
    }
}

fn guardrail(input: &Input, peer: usize, obstacle: Obstacle) -> Option<Guardrail> {
    let (problem, settings) = (&input.problem, input.mesh.settings());
    let in_group = |group: usize, rule, measured, limit| {
        Guardrail::new(rule, measured, limit).in_namespace(&input.namespaces[group].record.id)
    };
    Some(match obstacle {
        Obstacle::TakesNothing => refusal_guardrail(input, input.peers[peer].estimate?),
        Obstacle::HotShard { percent } => Guardrail::new(Rule::HotShard, percent, HOT_SHARD_PERCENT),
        Obstacle::PlanFull { moves } => Guardrail::new(Rule::PlanMoves, moves as u64, settings.rebalance_plan_moves),
        Obstacle::GroupFull { group, moves } => {
            in_group(group, Rule::PlanMoves, moves, problem.groups[group].moves_max)
        }
        Obstacle::Tolerated { group, distance, limit } => in_group(group, Rule::NamespaceTrigger, distance, limit),
        Obstacle::CountMax { target, count } => {
            let percent = (100 * (count + 1)).div_ceil(input.peers[target].estimate?.count_share.max(1));
            Guardrail::new(Rule::CountMax, percent, settings.rebalance_count_max_percent)
        }
        Obstacle::Pinned { shard } => pin_guardrail(input, shard)?,
        Obstacle::ExtraMoves { group } => {
            let namespace = input.namespaces[group].record;
            let shards = input.mesh.shard_count_of(namespace);
            let permille = ratio(problem.groups[group].extra_moves_max + 1, 1_000, shards.into());
            in_group(
                group,
                Rule::MovedShare,
                permille,
                namespace.spec.policy.moved_permille_max.into(),
            )
        }
        Obstacle::Zone => Guardrail::new(Rule::Zone, 2, 1),
        Obstacle::Gain { permille, limit } => Guardrail::new(Rule::Gain, permille, limit),
        Obstacle::Ineligible { group, target } => {
            let region = preferred_region(&input.namespaces[group].record.spec);
            let is_elsewhere = region.is_some_and(|region| region != input.peers[target].record.spec.region);
            in_group(group, if is_elsewhere { Rule::Region } else { Rule::Selector }, 0, 1)
        }
        Obstacle::NoRoom {
            percent: percent @ ..100,
        } => Guardrail::new(Rule::NoRoom, percent, 100 - problem.band_percent),
        Obstacle::NoRoom { percent } => Guardrail::new(Rule::NoRoom, percent, 100 + problem.band_percent),
        Obstacle::BelowTrigger { distance } => Guardrail::new(Rule::Trigger, distance, problem.trigger_percent),
        Obstacle::NoPartner => Guardrail::new(Rule::NoTarget, 0, 1),
    })
}

fn pin_guardrail(input: &Input, shard: usize) -> Option<Guardrail> {
    let group = input.problem.shards[shard].group;
    let namespace = &input.namespaces[group];
    let policy = &namespace.policy;
    let guardrail = match input.pin(group, input.shards[shard], input.problem.copies_of(shard))? {
        Pin::Cooldown { left_ms } => {
            Guardrail::new(Rule::ShardRest, policy.shard_rest_ms - left_ms, policy.shard_rest_ms)
                .until(input.request.wall_ms.saturating_add(left_ms))
        }
        Pin::WindowClosed { opens_wall_ms } => Guardrail::new(Rule::Window, 0, 1).until(opens_wall_ms),
        Pin::NamespaceBusy => Guardrail::new(Rule::NamespaceBusy, 0, 1),
        Pin::Held => Guardrail::new(Rule::ShardHeld, 1, 0),
        Pin::Copies { healthy } => Guardrail::new(Rule::HealthyCopies, healthy, policy.healthy_copies_min),
        Pin::Disabled => Guardrail::new(Rule::NamespaceDisabled, 0, 1),
        Pin::OtherNamespace => Guardrail::new(Rule::OtherNamespace, 0, 1),
    };
    Some(guardrail.in_namespace(&namespace.record.id))
}

fn refusal_guardrail(input: &Input, peer: &PeerLoad) -> Guardrail {
    let request = input.request;
    let avoided = request.avoided.get(&peer.id).map(|until_ms| {
        let left_ms = until_ms.saturating_sub(request.now_ms);
        let retry_wall_ms = (left_ms > 0).then(|| request.wall_ms.saturating_add(left_ms));
        Guardrail {
            retry_wall_ms,
            ..Guardrail::new(Rule::Avoided, 0, 1)
        }
    });
    exclusion_guardrail(peer)
        .or(avoided)
        .unwrap_or(Guardrail::new(Rule::Unavailable, 0, 1))
}

/// Returns the rule by which a peer receives no shards, if any.
#[must_use]
pub fn exclusion_guardrail(peer: &PeerLoad) -> Option<Guardrail> {
    let guardrail = match peer.exclusion? {
        Exclusion::Busy => Guardrail::new(Rule::Busy, 0, 1),
        Exclusion::Unfit => Guardrail::new(Rule::Fitness, peer.fitness, FITNESS_MIN),
        Exclusion::Implausible { figure, limit } => Guardrail::new(Rule::Implausible, figure, limit),
        Exclusion::NoHeartbeat | Exclusion::NoReport => Guardrail::new(Rule::NotHeard, 1, 0),
        Exclusion::Dead
        | Exclusion::Draining
        | Exclusion::HandingOver
        | Exclusion::Leaving
        | Exclusion::Cordoned
        | Exclusion::Suspect => Guardrail::new(Rule::Unavailable, 0, 1),
    };
    Some(guardrail.for_peer(&peer.id))
}
