//! Every verb of a plan over REST and gRPC, on each HTTP version, with each scope.

use harness::{
    Mesh, SOON,
    api::{clients::caller, wire::Wire},
    presets::mesh_of_one,
    wait_until,
};
use serde_json::{Value, json};

use super::service::{Service, after, owners, run};

#[test]
fn plan_verbs_work_on_every_transport_and_need_their_scope() {
    let mesh = mesh_of_one();
    run(&mesh, "admin", "config set rebalance.mode=off rebalance.newcomers=off");
    let service = Service::start(&mesh);
    run(&mesh, "admin", "namespaces policy orders --shard-rest 0s");
    service.heat(&mesh, "edge-1");
    for wire in Wire::ALL {
        plan_and_roll_back(&mesh, &service, wire);
        service.wait_for_load_reports(&mesh);
    }
    mesh.stop().unwrap();
}

fn plan_and_roll_back(mesh: &Mesh, service: &Service, wire: Wire) {
    let [reader, observer, operator, admin] =
        ["read", "observe", "operate", "admin"].map(|who| caller(mesh, 1, wire, who));
    let change = |verb: &str, request: Value| {
        let rpc = format!("{verb}RebalancePlan");
        for caller in [&reader, &observer] {
            caller.call(&rpc, request.clone()).refused("scope_missing");
        }
        operator.call(&rpc, request).ok().json
    };
    let id = |plan: &Value| json!({ "id": plan["id"] });
    let completes = |plan: &Value| {
        let is_completed = || reader.call("GetRebalancePlan", id(plan)).ok().str("state") == "COMPLETED";
        wait_until(SOON, "the plan's end", is_completed).unwrap();
    };
    let state = || reader.call("GetRebalancer", json!({})).ok().json["state"].clone();

    let explained = reader.call("ExplainRebalancer", json!({ "peer": "edge-1" })).ok().json;
    let rules = explained["guardrails"].as_array().unwrap();
    assert!(rules.iter().any(|guardrail| guardrail["rule"] == "mode"), "{explained}");

    let [rejected, cancelled, superseded, plan] = [(); 4].map(|()| change("Create", json!({ "namespace": "orders" })));
    assert_eq!(
        change("Reject", json!({ "id": rejected["id"], "reason": "not now" }))["state"],
        "REJECTED"
    );
    assert_eq!(change("Cancel", id(&cancelled))["state"], "CANCELLED");
    let pending = reader
        .call("ListRebalancePlans", json!({ "state": "PENDING" }))
        .ok()
        .json;
    assert_eq!(pending["items"].as_array().unwrap().len(), 2, "{pending}");
    assert_eq!(state(), "planPending");

    let start = owners(mesh);
    service.allow_moves(0);
    assert_eq!(change("Approve", id(&plan))["state"], "EXECUTING");
    assert_eq!(state(), "executing");
    admin
        .call("ApproveRebalancePlan", id(&superseded))
        .refused("plan_stale");
    assert_eq!(change("Pause", id(&plan))["paused"], true);
    assert_eq!(change("Resume", id(&plan))["paused"], false);
    service.allow_all_moves();
    completes(&plan);
    let moved = owners(mesh);
    assert_eq!(moved, after(&start, &plan, "PENDING"));

    let rollback = change("Rollback", id(&plan));
    admin.call("ApproveRebalancePlan", id(&rollback)).ok();
    completes(&rollback);
    assert_eq!(owners(mesh), after(&moved, &rollback, "PENDING"));
}
