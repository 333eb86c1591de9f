//! An operator's day. After each step every shard has the owner and the epoch that the plan showed beforehand.

use harness::{
    Mesh, Options, SOON,
    api::{audit::verify_audit, nodes::agreed},
    operator::restarts::Killer,
    wait_for,
};
use serde_json::Value;

use super::service::{Owners, Service, after, owners, run};

#[test]
fn operators_day_ends_in_the_state_that_was_shown() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    run(
        &mesh,
        "admin",
        "config set rebalance.mode=off rebalance.newcomers=off approvals.rebalance.execute=operator",
    );
    let service = Service::start(&mesh);
    run(&mesh, "admin", "namespaces policy orders --moves-max 1");
    service.heat(&mesh, "edge-1");

    cancel_halfway(&mesh, &service);
    let halfway = owners(&mesh);
    let finished = go_on_while_leaders_die(&mut mesh, &service);
    roll_back(&mesh, &finished, &halfway);
    service.heat(&mesh, "edge-2");
    drain_a_target(&mesh, &service);

    service.wait_for_load_reports(&mesh);
    agreed(&mesh);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

fn cancel_halfway(mesh: &Mesh, service: &Service) {
    let start = owners(mesh);
    let preview = run(mesh, "operate", "shards rebalance plan --dry-run");
    let plan = run(
        mesh,
        "operate",
        "shards rebalance plan --yes --reason hot --ticket OPS-1",
    );
    assert_eq!(plan["state"], "PENDING", "{plan}");
    assert_eq!(plan["moves"], preview["moves"]);
    refused(mesh, "operate", "approve", &plan, "approval_own");
    assert_eq!(owners(mesh), start);

    service.allow_moves(2);
    act(mesh, "admin", "approve", &plan);
    refused(mesh, "admin2", "approve", &plan, "plan_transition");
    until(mesh, &plan, |now| {
        now["progress"]["done"] == 2 && now["progress"]["moving"] == 1
    });
    act(mesh, "operate", "cancel", &plan);
    service.allow_all_moves();
    let ended = until(mesh, &plan, |now| now["progress"]["moving"] == 0);
    assert!(
        ended["state"] == "CANCELLED" && ended["progress"]["done"] == 3,
        "{ended}"
    );
    assert!(ended["reason"] == "hot" && ended["ticket"] == "OPS-1", "{ended}");
    refused(mesh, "admin", "approve", &plan, "plan_transition");
    service.wait_for_load_reports(mesh);
    assert_eq!(owners(mesh), after(&start, &ended, "DONE"));
}

fn go_on_while_leaders_die(mesh: &mut Mesh, service: &Service) -> Value {
    let start = owners(mesh);
    let plan = run(mesh, "operate", "shards rebalance plan --yes");
    let mut killer = Killer::default();
    service.allow_moves(0);
    act(mesh, "admin", "approve", &plan);
    for done in 1..=2 {
        service.allow_moves(1);
        until(mesh, &plan, |now| {
            now["progress"]["done"] == done && now["state"] == "EXECUTING"
        });
        killer.kill_leader(mesh);
    }
    service.allow_all_moves();
    killer.all_are_back(mesh);
    until(mesh, &plan, |now| now["state"] == "COMPLETED");
    let end = owners(mesh);
    assert_eq!(end, after(&start, &plan, "PENDING"));
    for predicted in plan["after"].as_array().unwrap() {
        assert_eq!(
            predicted["load"],
            service.load(&end, predicted["peer"].as_str().unwrap()),
            "{plan}"
        );
        assert!(predicted["percent"].as_u64().unwrap() <= 110, "{plan}");
    }
    plan
}

fn roll_back(mesh: &Mesh, finished: &Value, before: &Owners) {
    let start = owners(mesh);
    let plan = act(mesh, "operate", "rollback", finished);
    assert_eq!(plan["rollbackOf"], finished["id"]);
    act(mesh, "admin", "approve", &plan);
    until(mesh, &plan, |now| now["state"] == "COMPLETED");
    let end = owners(mesh);
    assert_eq!(end, after(&start, &plan, "PENDING"));
    assert!(end.iter().all(|(shard, (owner, _))| *owner == before[shard].0));
    refused(mesh, "operate", "rollback", finished, "nothing_to_roll_back");
}

/// Drains the target of the plan's last move while the first move runs.
fn drain_a_target(mesh: &Mesh, service: &Service) {
    let start = owners(mesh);
    let plan = run(mesh, "operate", "shards rebalance plan --yes");
    let moves = plan["moves"].as_array().unwrap();
    let last = moves.iter().rfind(|planned| planned["to"] != moves[0]["to"]).unwrap();
    let drained = last["to"].as_str().unwrap();
    service.allow_moves(0);
    act(mesh, "admin", "approve", &plan);
    until(mesh, &plan, |now| now["progress"]["moving"] == 1);
    run(mesh, "operate", &format!("peers drain {drained} --yes"));
    service.allow_all_moves();
    let ended = until(mesh, &plan, |now| now["state"] == "COMPLETED");
    for planned in ended["moves"].as_array().unwrap() {
        let skipped = planned["to"] == drained || planned["from"] == drained;
        assert_eq!(planned["state"], if skipped { "SKIPPED" } else { "DONE" }, "{ended}");
    }
    let is_drained = |end: &Owners| end.values().all(|(owner, _)| owner != drained);
    let end = wait_for(SOON, "the drain", || Some(owners(mesh)).filter(is_drained)).unwrap();
    for (shard, (owner, epoch)) in after(&start, &ended, "DONE") {
        if owner == drained {
            assert_eq!(end[&shard].1, epoch + 1, "shard {shard} moves once");
            assert_ne!(end[&shard].0, "edge-2", "the drain passes over the hot peer");
        } else {
            assert_eq!(end[&shard], (owner, epoch), "shard {shard}");
        }
    }
}

fn id(plan: &Value) -> &str {
    plan["id"].as_str().unwrap()
}

#[track_caller]
fn act(mesh: &Mesh, who: &str, verb: &str, plan: &Value) -> Value {
    run(mesh, who, &format!("shards rebalance {verb} {} --yes", id(plan)))
}

#[track_caller]
fn refused(mesh: &Mesh, who: &str, verb: &str, plan: &Value, code: &str) {
    let output = mesh.mesh_as(who, ["shards", "rebalance", verb, id(plan), "--yes"]);
    assert!(!output.success() && output.stderr.contains(code), "{output:?}");
}

#[track_caller]
fn until(mesh: &Mesh, plan: &Value, reached: impl Fn(&Value) -> bool) -> Value {
    let mut last = Value::Null;
    let found = wait_for(SOON, "the plan's progress", || {
        last = mesh
            .mesh(["shards", "rebalance", "get", id(plan), "-o", "json"])
            .json()
            .ok()?;
        reached(&last).then_some(())
    });
    assert!(found.is_ok(), "{last:#}");
    last
}
