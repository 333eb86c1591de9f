//! Golden encodings of feature level 3, and the sentences that operators read.

use std::fmt::Write as _;

use meshkit_statemachine::{
    CancelPlan, CreateNamespace, CreateNamespaceWithRebalance, ExpirePlans, PausePlan, RejectPlan, ResumePlan,
    RollbackPlan, SetRebalancer,
    codec::{self, Format},
    record::{Findings, GuardrailRule, Newcomer, Outlier},
    rows::Table,
};

use super::*;
use crate::{
    approvals::set,
    backup,
    encodings::{golden, hex},
};

fn lopsided_at_level_3() -> World {
    lopsided_from(World::at_level(3), 8, &[])
}

/// Returns every command of the rebalancer, in an order that [`lopsided_at_level_3`] accepts.
pub fn commands() -> Vec<Command> {
    let mut world = lopsided_at_level_3();
    let plan = draft(&world.state.mesh, spread(3));
    let (id, other) = (
        world.create_as("alice", plan.clone()),
        world.create_as("alice", plan.clone()),
    );
    let guardrail = Guardrail::new(GuardrailRule::Suspect, 1, 0)
        .for_peer(&peer_id(2))
        .until(9);
    let findings = Findings {
        outside: vec![Outlier {
            peer: peer_id(0),
            percent: 400,
            since: world.clocks(),
            due: true,
        }],
        guardrails: vec![guardrail.clone()],
        newcomers: vec![Newcomer {
            peer: peer_id(3),
            since_ms: 7,
        }],
        ..Findings::default()
    };
    let policy = set_policy(|policy| (policy.trigger_percent, policy.window) = (Some(30), "Mon-Fri".into()));
    let create = CreateNamespace {
        id: "carts".parse().unwrap(),
        spec: shards::spec(1, 0, HandOff::Overlap),
    };
    vec![
        plan.clone().into(),
        plan.into(),
        SetRebalancer {
            version: 2,
            state: RebalancerState::Draining,
            findings,
        }
        .into(),
        RejectPlan {
            id: other,
            scope: Scope::Operate,
        }
        .into(),
        approve(&id).into(),
        advance(&id, Some(guardrail)).into(),
        PausePlan { id: id.clone() }.into(),
        ResumePlan { id: id.clone() }.into(),
        AdvancePlan {
            unfit: [peer_id(1)].into(),
            ..advance(&id, None)
        }
        .into(),
        CancelPlan { id: id.clone() }.into(),
        RollbackPlan { id }.into(),
        ExpirePlans::default().into(),
        policy.clone().into(),
        CreateNamespaceWithRebalance {
            create,
            rebalance: policy.rebalance,
        }
        .into(),
    ]
}

fn after_all_commands() -> World {
    let mut world = lopsided_at_level_3();
    for command in commands() {
        world.must(command);
    }
    world.end_one_step(StepEnd::Cancelled);
    world.finish_moves();
    world.must(ExpirePlans::default());
    world.refusal(set("rebalance.trigger", 5));
    world.refusal(set_policy(|policy| policy.window = "night".into()));
    let ids: Vec<PlanId> = world.state.mesh.plans().map(|plan| plan.id.clone()).collect();
    for id in ids {
        world.refusal(approve(&id));
    }
    world
}

#[test]
fn encodings_of_level_3() {
    let mut text = String::new();
    for command in commands() {
        let bytes = codec::encode(Format::Entry, &command);
        writeln!(text, "{} {}", command.handler().action(), hex(&bytes)).unwrap();
        assert_eq!(codec::decode(Format::Entry, &bytes), Ok(command));
    }
    let world = after_all_commands();
    for table in [Table::Records, Table::History] {
        for (key, value) in &world.rows[&table] {
            writeln!(text, "{table:?} {} {}", hex(key), hex(value)).unwrap();
        }
    }
    golden("level-3.txt", &text);
}

#[test]
fn plans_survive_a_backup_and_pass_the_scrub() {
    let world = after_all_commands();
    let restored = backup::check(&backup::save(&world)).unwrap().state.mesh;
    assert!(restored.plans().eq(world.state.mesh.plans()));
    assert_eq!(restored.rebalancer(), world.state.mesh.rebalancer());
    assert_eq!(restored.scrub_memory(&mut |_| true), Ok(()));
}

/// The file also fixes the order of the rules, which is part of their encoding.
#[test]
fn sentences_of_plans_and_guardrails() {
    let (mesh, mut text) = (after_all_commands().state.mesh, String::new());
    for plan in mesh.plans() {
        writeln!(text, "{}: {}", plan.state.as_str(), plan.outcome()).unwrap();
        let body = mesh.plan_body(&plan.id).unwrap();
        for ((index, planned), why) in (0..).zip(&body.moves).zip(body.move_reasons()) {
            writeln!(text, "  {why} [{}]", plan.move_state(index).detail(planned)).unwrap();
        }
    }
    for rule in GuardrailRule::ALL {
        let guardrail = Guardrail::new(*rule, 1_500, 90_000)
            .for_peer(&peer_id(1))
            .in_namespace(&orders());
        writeln!(text, "{}: {}\n  {}", rule.name(), guardrail.detail(), guardrail.hint()).unwrap();
    }
    assert!(!text.contains('{'), "a placeholder is misspelled:\n{text}");
    golden("rebalance-sentences.txt", &text);
}
