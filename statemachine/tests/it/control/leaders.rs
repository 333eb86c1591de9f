//! A new leader resumes at any persisted step, without a lost or doubled move.

use std::collections::BTreeMap;

use meshkit_statemachine::record::RebalancerState::*;

use super::simulation::*;

/// Asserts that the moves of the first plan, and no others, happened exactly once.
#[track_caller]
fn assert_ran_as_planned(sim: &Simulation) {
    let body = sim.mesh().plan_body(&sim.mesh().plans().next().unwrap().id).unwrap();
    let planned: BTreeMap<_, _> = body
        .moves
        .iter()
        .map(|step| (step.shard.index, (&step.from, &step.to)))
        .collect();
    let switched: BTreeMap<_, _> = sim
        .switches
        .iter()
        .map(|step| (step.shard, (&step.from, &step.to)))
        .collect();
    assert!(planned.len() >= 10);
    assert_eq!((sim.switches.len(), switched), (planned.len(), planned));
    for step in &body.moves {
        assert_eq!(sim.mesh().shard(&step.shard).unwrap().epoch, step.epoch + 1);
    }
}

#[test]
fn plan_for_load_survives_a_new_leader_after_every_commit() {
    let mut sim = Simulation::new(6, 240, &[("rebalance.hold", 30 * SECOND), ("limits.moves_per_peer", 3)]);
    sim.is_leader_fragile = true;
    sim.heat(0, usize::MAX, 200);
    sim.until_state(3 * MINUTE, PlanPending);
    sim.run(MINUTE);
    sim.approve();
    sim.elect();
    sim.until_state(MINUTE, Completed);
    sim.until_state(11 * MINUTE, Steady);
    assert_eq!(
        sim.states,
        [Investigating, Draining, PlanPending, Executing, Completed, Steady]
    );
    assert_ran_as_planned(&sim);
}

#[test]
fn fill_survives_a_new_leader_after_every_commit() {
    let mut sim = Simulation::new(5, 240, &[("rebalance.ramp", 0)]);
    sim.is_leader_fragile = true;
    sim.join(5);
    sim.run(MINUTE);
    assert_eq!((sim.state(), sim.owned(5)), (Steady, 40));
    assert_ran_as_planned(&sim);
}

#[test]
fn repeated_commands_of_a_deposed_leader_double_no_move() {
    let mut sim = Simulation::new(6, 240, &[("rebalance.mode", AUTO), ("limits.moves_per_peer", 3)]);
    sim.heat(0, usize::MAX, 400);
    sim.until_state(MINUTE, Executing);
    for _ in 0..30 {
        for command in sim.commands.clone() {
            // Apply may refuse it, or find nothing to do.
            let _ = sim.commit(command);
        }
        sim.tick();
    }
    assert_ran_as_planned(&sim);
}

#[test]
fn new_leader_restarts_the_hold_time_and_keeps_the_outliers() {
    let mut sim = Simulation::new(6, 120, &[]);
    sim.heat(0, usize::MAX, 200);
    sim.run(5 * MINUTE);
    let since = sim.findings().outside[0].since;
    sim.elect();
    assert!(sim.until_state(11 * MINUTE, PlanPending) >= 10 * MINUTE);
    assert_eq!(sim.findings().outside[0].since, since);
    assert_eq!(sim.states, [Investigating, Draining, PlanPending]);
}
