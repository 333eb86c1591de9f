//! One call names the rule, the measured value, the limit and the retry time.

use meshkit_statemachine::{
    PausePlan,
    load::Scorer,
    record::{Guardrail, GuardrailRule, RebalancerState::*},
};

use super::simulation::*;
use crate::world::{peer_id, register};

#[test]
fn balanced_fleet_has_no_guardrail() {
    let explanation = Simulation::new(5, 100, &[]).explain(None);
    assert_eq!(explanation.summary, "all peers are within the target range");
    assert_eq!(
        (explanation.peers.len(), explanation.guardrails.len(), explanation.moves),
        (5, 0, 0)
    );
    assert_eq!(explanation.scorers["load"], 100);
}

#[test]
fn hold_is_explained_with_the_time_at_which_the_plan_comes() {
    let mut sim = Simulation::new(5, 100, &[]);
    sim.heat(0, 4, 500);
    sim.tick();
    assert_eq!(
        sim.explain(Some(0)).guardrails[0].rule,
        GuardrailRule::Hold,
        "before the average follows"
    );
    sim.until_state(MINUTE, Investigating);
    sim.run(2 * MINUTE);
    let explanation = sim.explain(Some(0));
    let share = &explanation.peers[0];
    assert_eq!(
        (share.in_units(share.load), share.in_units(share.share)),
        (sim.owned(0) * 1_000 + 16_000, 23_200)
    );
    assert!(
        explanation.moves > 0 && explanation.summary.contains("the hold time is 10m"),
        "{explanation:?}"
    );
    sim.until_state(HOUR, PlanPending);
    let hold = Guardrail::new(GuardrailRule::Hold, 2 * MINUTE, 10 * MINUTE);
    assert_eq!(
        explanation.guardrails,
        [hold.for_peer(&peer_id(0)).until(sim.world.now_ms)]
    );
}

#[test]
fn first_guardrail_follows_the_life_of_a_plan() {
    let mut sim = Simulation::new(5, 200, &[("rebalance.mode", OFF)]);
    let first = |sim: &mut Simulation| sim.explain(Some(0)).guardrails[0].rule;
    sim.heat(0, usize::MAX, 400);
    sim.run(MINUTE);
    assert_eq!(first(&mut sim), GuardrailRule::ModeOff);
    sim.set("rebalance.mode", PROPOSE);
    sim.elect();
    assert_eq!(first(&mut sim), GuardrailRule::NotHeard);
    sim.tick();
    assert_eq!(first(&mut sim), GuardrailRule::WarmUp);
    sim.until_state(MINUTE, PlanPending);
    assert_eq!(first(&mut sim), GuardrailRule::Approval);
    let id = sim.approve();
    assert_eq!(first(&mut sim), GuardrailRule::PlanRunning);
    sim.operate(PausePlan { id });
    assert_eq!(first(&mut sim), GuardrailRule::Paused);
}

#[test]
fn unmovable_hot_shard_is_reported_and_makes_no_plan() {
    let mut sim = Simulation::new(5, 100, &[("rebalance.mode", AUTO)]);
    sim.heat(0, 1, 40_000);
    sim.run(5 * MINUTE);
    assert_eq!(sim.explain(Some(0)).guardrails[0].rule, GuardrailRule::HotShard);
    assert_eq!(
        (sim.state(), sim.plans(), sim.rules()[0]),
        (Investigating, 0, GuardrailRule::HotShard)
    );
}

#[test]
fn unregistered_scorer_stops_plans_for_load() {
    let mut sim = Simulation::new(5, 100, &[("rebalance.weight.memory", 50)]);
    sim.heat(0, usize::MAX, 400);
    sim.run(MINUTE);
    assert_eq!(
        (sim.plans(), sim.explain(None).guardrails[0].rule),
        (0, GuardrailRule::UnknownScorer)
    );
    assert!(sim.draft().unwrap_err().detail().contains("`memory` is not registered"));
}

#[test]
fn hold_is_not_listed_in_mode_off() {
    let mut sim = Simulation::new(5, 100, &[("rebalance.mode", OFF)]);
    sim.heat(0, 4, 500);
    sim.run(MINUTE);
    assert_eq!(
        sim.explain(Some(0)).guardrails,
        [Guardrail::new(GuardrailRule::ModeOff, 0, 0)]
    );
}

#[test]
fn owner_without_capacity_is_named_after_30_s_if_others_report_load() {
    let mut sim = Simulation::new(5, 100, &[]);
    sim.heat(0, usize::MAX, 400);
    sim.peer(1).capacity = 0;
    sim.tick();
    assert_eq!(sim.explain(Some(0)).guardrails[0].rule, GuardrailRule::Hold);
    sim.run(30 * SECOND);
    let expected = Guardrail::new(GuardrailRule::LoadNotReported, 1, 0).for_peer(&peer_id(1));
    assert_eq!(sim.explain(Some(0)).guardrails, [expected]);
    (0..5).for_each(|peer| sim.peer(peer).capacity = 0);
    sim.tick();
    assert_eq!(sim.explain(Some(0)).guardrails, []);
}

#[test]
fn share_below_one_shard_is_explained_by_the_ramp() {
    let mut sim = Simulation::new(5, 100, &[("rebalance.ramp", 5 * MINUTE)]);
    sim.join(5);
    sim.run(10 * SECOND);
    assert_eq!(sim.explain(Some(5)).guardrails[0].rule, GuardrailRule::Ramp);
}

struct Memory;

impl Scorer for Memory {
    fn name(&self) -> &str {
        "memory"
    }
}

#[test]
fn suspended_scorer_stops_only_automatic_plans_for_load() {
    let mut sim = Simulation::new(5, 100, &[("rebalance.weight.memory", 50), ("rebalance.mode", AUTO)]);
    sim.scorers.register(Memory).unwrap();
    sim.scorers = sim.scorers.built_in_only();
    assert!(sim.explain(None).summary.contains("a scorer panicked"));
    sim.heat(0, usize::MAX, 400);
    sim.run(MINUTE);
    assert_eq!((sim.plans(), sim.rules()[0]), (0, GuardrailRule::ScorerFailed));
    sim.start_plan();
    sim.until_state(MINUTE, Completed);
    sim.set("rebalance.weight.memory", 0);
    assert!(!sim.explain(None).summary.contains("a scorer panicked"));
}

#[test]
fn peers_without_heartbeats_are_balanced_only_by_hand() {
    let mut sim = Simulation::placed(3, 120);
    (0..3).for_each(|peer| sim.peer(peer).is_silent = true);
    sim.set("rebalance.mode", AUTO);
    sim.operate(register(3));
    sim.run(15 * MINUTE);
    assert_eq!(sim.commands, []);
    assert_eq!(sim.explain(Some(3)).guardrails[0].rule, GuardrailRule::NotHeard);
    sim.start_plan();
    sim.until_state(MINUTE, Completed);
    assert!(sim.owned(3) >= 27);
}
