//! Random commands of the rebalancer for the property tests, and the invariants of plans.

use std::collections::BTreeSet;

use meshkit_statemachine::{
    CancelPlan, ExpirePlans, PausePlan, RejectPlan, ResumePlan, RollbackPlan, SetRebalancer,
    record::{Findings, GuardrailRule, MoveCause, MoveState},
};
use proptest::prelude::*;

use super::*;

const SHARDS: u32 = 6;

#[derive(Debug, Clone, Copy)]
pub enum PlanStep {
    /// The command that brings a plan closer to its end, or makes one.
    Proceed,
    Create,
    Approve,
    Reject,
    Cancel,
    Pause,
    Rollback,
    Throttle,
    Refuse,
    Expire,
    Observe,
    EndCooldown,
    MoveByHand,
}

pub fn step() -> impl Strategy<Value = PlanStep> {
    use PlanStep::*;
    let others = vec![
        Create,
        Approve,
        Reject,
        Cancel,
        Pause,
        Rollback,
        Throttle,
        Refuse,
        Expire,
        Observe,
        EndCooldown,
        MoveByHand,
    ];
    prop_oneof![3 => Just(Proceed), 2 => prop::sample::select(others)]
}

/// Returns the command of a step. Until the mesh has two peers and shards, every step sets them up.
pub fn command(step: PlanStep, world: &World) -> Option<Command> {
    let mesh = &world.state.mesh;
    if let Some(missing) = (0..2).find(|peer| mesh.peer(&peer_id(*peer)).is_none()) {
        return Some(register(missing));
    }
    match mesh.namespace(&orders()) {
        None => return Some(shards::create(SHARDS, 0, HandOff::Exclusive)),
        Some(namespace) if namespace.operation.is_some() => return Some(place_on_p0(mesh, &[]).into()),
        Some(_) => {}
    }
    let other_peer = |index| u8::from(shards::shard(world, index).owner == Some(peer_id(0)));
    let create = || draft(mesh, (0..SHARDS).map(|index| (index, other_peer(index)))).into();
    let Some(plan) = mesh.executing_plans().next().or(mesh.plans().last()) else {
        return Some(create());
    };
    let (id, moving) = (plan.id.clone(), mesh.moving_shards().next());
    Some(match step {
        PlanStep::Proceed if moving.is_some() => end_step(mesh, moving?, StepEnd::Acknowledged).into(),
        PlanStep::Proceed if plan.paused => ResumePlan { id }.into(),
        PlanStep::Proceed if plan.state == PlanState::Executing => advance(&id, None).into(),
        PlanStep::Proceed if plan.state == PlanState::Pending => approve(&id).into(),
        PlanStep::Proceed | PlanStep::Create => create(),
        PlanStep::Approve => approve(&mesh.plans().last()?.id).into(),
        PlanStep::Reject => RejectPlan {
            id,
            scope: Scope::Operate,
        }
        .into(),
        PlanStep::Cancel => CancelPlan { id }.into(),
        PlanStep::Pause => PausePlan { id }.into(),
        PlanStep::Rollback => RollbackPlan {
            id: mesh.plans().filter(|plan| plan.started.is_some()).last()?.id.clone(),
        }
        .into(),
        PlanStep::Throttle => advance(&id, Some(Guardrail::new(GuardrailRule::Unowned, 1, 0))).into(),
        PlanStep::Refuse => end_step(mesh, moving?, StepEnd::Cancelled).into(),
        PlanStep::Expire => ExpirePlans::default().into(),
        PlanStep::Observe => SetRebalancer {
            version: mesh.rebalancer()?.meta.version,
            state: RebalancerState::Investigating,
            findings: Findings::default(),
        }
        .into(),
        PlanStep::EndCooldown => set_policy(|policy| policy.shard_rest_ms = 0).into(),
        PlanStep::MoveByHand => shards::move_to(2, &peer_id(other_peer(2))),
    })
}

fn assert_heads_match_shards(mesh: &MeshState) {
    let (mut in_flight, mut done) = (BTreeSet::new(), BTreeSet::new());
    for plan in mesh.plans() {
        for (index, planned) in (0..).zip(&mesh.plan_body(&plan.id).unwrap().moves) {
            match plan.move_state(index) {
                MoveState::Moving => assert!(in_flight.insert((&planned.shard, &planned.to))),
                MoveState::Done => {
                    assert!(plan.started.is_some() && done.insert((&planned.shard, planned.epoch)));
                    assert!(mesh.shard(&planned.shard).unwrap().epoch > planned.epoch);
                }
                MoveState::Pending | MoveState::Skipped(_) | MoveState::Failed(_) => {}
            }
        }
    }
    let balancing = mesh.moving_shards().filter_map(|shard| {
        let moving = shard
            .moving
            .as_ref()
            .filter(|moving| moving.cause == MoveCause::Balanced)?;
        Some((&shard.id, &moving.to))
    });
    assert_eq!(in_flight, balancing.collect());
    let executing = mesh.plans().filter(|plan| plan.state == PlanState::Executing).count();
    assert_eq!(
        executing,
        usize::from(mesh.rebalancer().unwrap().state == RebalancerState::Executing)
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn heads_shards_and_controller_state_agree_after_every_command(steps in prop::collection::vec(step(), 1..150)) {
        let mut world = lopsided(SHARDS);
        for step in steps {
            world.now_ms += 1_000;
            if let Some(command) = command(step, &world) {
                world.propose(world.proposal(command));
                assert_heads_match_shards(&world.state.mesh);
            }
        }
    }
}
