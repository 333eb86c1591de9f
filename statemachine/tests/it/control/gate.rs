//! Plans and repairs share one memory of the shards that fail.

use meshkit_statemachine::{
    CreatePlan,
    record::{GuardrailRule, PlanPurpose, PlanState},
};

use super::simulation::*;

/// Returns a fleet with one overloaded peer, in which every shard waits 80 s after its fifth failed start.
fn failing() -> Simulation {
    let mut sim = Simulation::new(3, 30, &[("rebalance.mode", OFF)]);
    sim.actors.values_mut().for_each(|actor| actor.cannot_start = true);
    sim.run(MINUTE);
    sim.heat(0, usize::MAX, 200);
    sim.run(5 * SECOND);
    sim.switches.clear();
    sim
}

#[test]
fn plan_leaves_out_shards_that_wait_after_a_failed_start() {
    let body = failing().draft().unwrap();
    assert_eq!(body.moves, []);
    assert_eq!(body.not_moved[0].rule, GuardrailRule::ShardHeld);
}

#[test]
fn earlier_plan_moves_no_shard_while_it_waits_after_a_failed_start() {
    let mut sim = failing();
    // Another leader has not seen these failures.
    let mut other = Simulation::of(sim.world.clone(), 3, 30);
    other.loads.clone_from(&sim.loads);
    other.tick();
    let (purpose, namespace, body) = (PlanPurpose::Load, None, other.draft().unwrap());
    sim.operate(CreatePlan {
        purpose,
        namespace,
        body,
    });
    sim.approve();
    sim.run(10 * SECOND);
    assert_eq!(sim.switches, []);
    assert_eq!(sim.throttle(), Some(GuardrailRule::RepairFirst));
    sim.actors.values_mut().for_each(|actor| actor.cannot_start = false);
    sim.until(2 * MINUTE, |sim| sim.plan().state == PlanState::Completed);
    assert_eq!(sim.plan().progress().done, sim.plan().total);
}
