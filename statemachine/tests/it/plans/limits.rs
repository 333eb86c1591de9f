//! Limits on the form, size and number of plans.

use meshkit_statemachine::{
    PLANS_KEPT, PLANS_PENDING_MAX, Revision, SetRebalancer, UNIT_BYTES_MAX,
    codec::{self, Format},
    record::{Findings, GuardrailRule, Newcomer, Outlier, ShardId, SkipReason},
    strategy::SHARDS_MAX,
};

use super::*;

fn longest<Id: std::str::FromStr<Err: std::fmt::Debug>>(number: usize) -> Id {
    format!("{number:064}").parse().unwrap()
}

fn largest_guardrail(number: usize) -> Guardrail {
    Guardrail::new(GuardrailRule::Gain, u64::MAX, u64::MAX)
        .for_peer(&longest(number))
        .in_namespace(&longest(0))
        .until(u64::MAX)
}

/// Returns a plan with the longest names and numbers, built from more of everything than fits.
fn largest(touched: usize, namespaces: usize) -> CreatePlan {
    let share = |peer| PeerShare {
        peer: longest(peer),
        load: u64::MAX,
        share: u64::MAX,
        shards: u32::MAX,
        unit: LoadUnit::Ppm,
        scale: u32::MAX,
    };
    let planned = |index: usize| PlannedMove {
        shard: ShardId {
            namespace: longest(index % namespaces),
            index: SHARDS_MAX - index as u32,
        },
        epoch: u64::MAX,
        from: longest(9_999),
        to: longest(9_998 - index % touched),
        load: u64::MAX,
        reason: MoveReason::Fill,
    };
    let body = PlanBody::new(
        (0..10_000).map(share).collect(),
        (0..6_000).map(planned).collect(),
        (0..999).map(largest_guardrail).collect(),
    );
    CreatePlan {
        purpose: PlanPurpose::Newcomers,
        namespace: None,
        body,
    }
}

#[test]
fn body_is_cut_to_the_prefix_that_fits() {
    for (touched, namespaces, moves) in [(9, 9, 5_000), (9_000, 9, 1_499), (9, 900, 250)] {
        let body = largest(touched, namespaces).body;
        assert_eq!((body.moves.len(), body.check()), (moves, Ok(())));
    }
}

/// The largest unit: a plan starts, another is dropped for it, all pending plans go stale, and the controller's record changes.
#[test]
fn largest_plan_fits_one_unit() {
    let mut world = World::new();
    let plan = largest(1_000, PlanBody::NAMESPACES_MAX);
    let dropped = world.create_as(CONTROLLER, plan.clone());
    world.execute(&dropped);
    let mut small = plan.clone();
    small.body = PlanBody::new(
        plan.body.before[1_498..].to_vec(),
        plan.body.moves[..1].to_vec(),
        Vec::new(),
    );
    for _ in 0..PLANS_PENDING_MAX {
        let mut proposal = world.proposal(small.clone().into());
        proposal.origin.actor = "a".repeat(256);
        proposal.origin.reason = "r".repeat(Origin::REASON_BYTES_MAX);
        proposal.origin.ticket = "t".repeat(Origin::TICKET_BYTES_MAX);
        world.propose(proposal);
    }
    assert_eq!(world.refusal(small).code(), "resource_exhausted");
    while world.state.mesh.plans().count() < PLANS_KEPT {
        world.pending_plan([]);
    }
    let outlier = Outlier {
        peer: longest(0),
        percent: u32::MAX,
        since: world.clocks(),
        due: true,
    };
    let findings = Findings {
        outside: vec![outlier; Findings::OUTSIDE_MAX],
        guardrails: (0..Findings::GUARDRAILS_MAX).map(largest_guardrail).collect(),
        newcomers: vec![
            Newcomer {
                peer: longest(0),
                since_ms: u64::MAX
            };
            Findings::NEWCOMERS_MAX
        ],
        ..Findings::default()
    };
    let version = world.state.mesh.rebalancer().unwrap().meta.version;
    world.must(SetRebalancer {
        version,
        state: RebalancerState::Steady,
        findings,
    });

    let id = world.create_as(CONTROLLER, plan.clone());
    let mesh = world.reload().mesh;
    assert_eq!(
        (mesh.plan_body(&id), mesh.plan_body(&dropped)),
        (Some(&plan.body), None)
    );
    assert_eq!(mesh.pending_plans().count(), 0);
    // The dropped head could have held the longest reason for every move.
    let reasons = vec![SkipReason::ShardChanged(Revision(u64::MAX)); PlanBody::MOVES_MAX];
    let bytes =
        world.unit(mesh.position().revision).unwrap().bytes.len() + codec::encode(Format::Record, &reasons).len();
    assert!(bytes < UNIT_BYTES_MAX, "{bytes}");
}

#[test]
fn plans_that_moved_nothing_are_dropped_first() {
    let mut world = lopsided(8);
    let done = world.started_plan([(0, 1)]);
    world.execute(&done);
    let pending = world.pending_plan([(1, 1)]);
    let empty: Vec<PlanId> = (0..PLANS_KEPT).map(|_| world.pending_plan([])).collect();
    let kept = [&done, &pending].into_iter().chain(&empty[2..]);
    assert!(world.state.mesh.plans().map(|plan| &plan.id).eq(kept));
}

#[test]
fn malformed_bodies_survive_the_log_and_are_refused() {
    let mut world = lopsided(8);
    let faults: [fn(&mut PlanBody); 6] = [
        |body| body.before.clear(),
        |body| body.before.reverse(),
        |body| body.moves[1].shard.index = 0,
        |body| body.moves[1].to = peer_id(0),
        |body| body.moves[1].reason = MoveReason::SwapOut,
        |body| body.not_moved = (0..=PlanBody::NOT_MOVED_MAX).map(largest_guardrail).collect(),
    ];
    for fault in faults {
        let mut plan = draft(&world.state.mesh, spread(2));
        fault(&mut plan.body);
        assert_eq!(
            codec::decode(Format::Entry, &codec::encode(Format::Entry, &plan)),
            Ok(plan.clone())
        );
        assert_eq!(world.refusal(plan).code(), "invalid_argument");
    }
}
