//! Services that share no peer are rebalanced independently.

use meshkit_statemachine::{
    CreateNamespace, CreateServiceNamespace, PausePlan, Placement, ResumePlan, ShapeNamespace,
    record::{GuardrailRule, HandOff, Ownership, PlanState, RebalancePolicy, RebalancerState},
};

use super::simulation::*;
use crate::shards::spec;

/// Returns the services `shop` on peer 0 and `carts` on peer 1, with 60 shards each.
fn two_services() -> Simulation {
    let mut sim = Simulation::service(60);
    sim.set("rebalance.ramp", 0);
    sim.set("limits.moves_per_peer", 1);
    sim.operate(CreateServiceNamespace {
        create: CreateNamespace {
            id: "carts".parse().unwrap(),
            spec: spec(60, 0, HandOff::Exclusive),
        },
        rebalance: RebalancePolicy::default(),
        service: Some("carts".parse().unwrap()),
        ownership: Ownership::Exclusive,
    });
    let carts = sim.mesh().namespace(&"carts".parse().unwrap()).unwrap();
    let unowned = Placement {
        owner: None,
        replicas: Vec::new(),
    };
    sim.operate(ShapeNamespace {
        operation: carts.operation.clone().unwrap(),
        done: 0,
        placements: vec![unowned; 60],
    });
    sim.start(0, 1);
    sim.start_in("carts", 1);
    sim.run(MINUTE);
    sim
}

#[test]
fn paused_plan_of_one_service_does_not_keep_the_newcomers_of_another_empty() {
    let mut sim = two_services();
    sim.start(2, 1);
    sim.until(MINUTE, |sim| sim.owned(2) > 0);
    let id = sim.plan().id;
    sim.operate(PausePlan { id: id.clone() });
    sim.start_in("carts", 3);
    sim.run(SECOND);
    sim.elect();
    sim.until(2 * MINUTE, |sim| sim.owned(3) == 30);
    sim.run(5 * SECOND);
    assert!(sim.owned(2) < 5);
    assert_eq!(
        (sim.state(), sim.rules()),
        (RebalancerState::Executing, vec![GuardrailRule::Paused])
    );
    assert_eq!(sim.explain(Some(2)).guardrails[0].rule, GuardrailRule::Paused);
    assert_eq!(sim.explain(Some(3)).guardrails, []);
    sim.operate(ResumePlan { id });
    sim.until(2 * MINUTE, |sim| sim.owned(2) == 30);
}

#[test]
fn summary_never_gives_a_peer_the_cause_of_another_service() {
    let mut sim = two_services();
    sim.start(2, 1);
    sim.until(MINUTE, |sim| sim.owned(2) > 0);
    let id = sim.plan().id;
    sim.operate(PausePlan { id });
    sim.set("rebalance.newcomers", PROPOSE);
    sim.start_in("carts", 3);
    sim.run(30 * SECOND);
    let all = sim.explain(None);
    assert_eq!(all.guardrails[0].rule, GuardrailRule::Paused);
    let is_of = |peer| all.summary.ends_with(&sim.explain(Some(peer)).summary);
    assert!([1, 3].into_iter().any(is_of), "{}", all.summary);
}

#[test]
fn each_service_gets_its_own_plan() {
    for (mode, state) in [(AUTO, PlanState::Executing), (PROPOSE, PlanState::Pending)] {
        let mut sim = two_services();
        sim.set("rebalance.newcomers", mode);
        sim.start(2, 1);
        sim.start_in("carts", 3);
        sim.run(20 * SECOND);
        let plans = sim.mesh().plans().map(|plan| {
            let body = sim.mesh().plan_body(&plan.id).unwrap();
            (plan.state, body.namespaces().len(), body.before.len())
        });
        assert_eq!(Vec::from_iter(plans), [(state, 1, 2); 2]);
    }
}
