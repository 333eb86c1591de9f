//! The rows of the rebalancer.
//!
//! Each of two namespaces has all its shards on one of its two peers. The peers of `stalls` send heartbeats and never
//! acknowledge, so its plans stay executing. Those of `settles` send none, so its plan completes at once.

use harness::{
    Mesh, SOON,
    api::{heartbeats::Alive, nodes::admin},
    wait_until,
};
use serde_json::json;

use super::{
    environment::{Ask, World},
    rows::{Case, Row, command, outdated, read},
    shards::{make, rejected},
};

/// The peers and the completed plan that the rows need.
pub struct PlanFixture {
    _alive: Alive,
    completed: String,
}

impl PlanFixture {
    pub fn on(mesh: &Mesh) -> Self {
        let admin = admin(mesh);
        // Each plan that starts in `stalls` uses up one shard.
        for (of, shards) in [("settles", 4), ("stalls", 512)] {
            let peer = |number: u32| json!({ "id": format!("{of}-{number}"), "endpoints": ["127.0.0.1:9000"], "labels": { "of": of } });
            make(&admin, "RegisterPeer", &peer(1));
            let namespace = json!({
                "id": of, "shards": shards, "selector": format!("of={of}"),
                "policy": { "movesMax": 10_000, "step": "3600s" }, "rebalance": { "planMoves": 1 },
            });
            make(&admin, "CreateNamespace", &namespace);
            let is_active = || admin.call("GetNamespace", json!({ "id": of })).str("phase") == "ACTIVE";
            wait_until(SOON, "the shards to be made", is_active).unwrap();
            make(&admin, "RegisterPeer", &peer(2));
        }
        let plan = admin
            .call("CreateRebalancePlan", json!({ "namespace": "settles" }))
            .ok();
        let id = json!({ "id": plan.str("id") });
        admin.call("ApproveRebalancePlan", id.clone()).ok();
        let is_completed = || admin.call("GetRebalancePlan", id.clone()).str("state") == "COMPLETED";
        wait_until(SOON, "the plan to complete", is_completed).unwrap();
        Self {
            _alive: Alive::begin(mesh, &["stalls-1", "stalls-2"]),
            completed: plan.str("id").to_owned(),
        }
    }
}

fn of_plan(id: &str) -> Ask {
    Ask::new(json!({ "id": id }), format!("rebalance-plan/{id}")).by("operate")
}

fn completed(world: &World<'_>) -> Ask {
    of_plan(&world.plans.completed)
}

/// Returns a request for a new plan. Cancels the open ones first, because their number is limited.
fn creation(world: &World<'_>) -> Ask {
    for state in ["PENDING", "EXECUTING"] {
        let open = world
            .make("admin", "ListRebalancePlans", json!({ "state": state }))
            .ok();
        for plan in open.json["items"].as_array().unwrap() {
            world
                .make("admin", "CancelRebalancePlan", json!({ "id": plan["id"] }))
                .ok();
        }
    }
    Ask::new(json!({ "namespace": "stalls" }), "namespace/stalls").by("operate")
}

fn pending(world: &World<'_>) -> Ask {
    let plan = world.make("admin", "CreateRebalancePlan", creation(world).request).ok();
    assert_eq!(plan.str("state"), "PENDING", "{plan:?}");
    of_plan(plan.str("id"))
}

/// Makes a plan and applies these verbs to it.
fn after(world: &World<'_>, verbs: &[&str]) -> Ask {
    let ask = pending(world);
    for verb in verbs {
        world
            .make("admin", &format!("{verb}RebalancePlan"), ask.request.clone())
            .ok();
    }
    ask
}

pub fn rows() -> Vec<Row> {
    let ended = rejected(completed, "plan_transition");
    let too_late = rejected(|world| outdated(creation(world)), "revision_mismatch");
    let never_ran = rejected(|world| after(world, &["Cancel"]), "nothing_to_roll_back");
    vec![
        read("ListRebalancePlans", |_| Ask::new(json!({ "limit": 3 }), "").by("read")),
        read("GetRebalancePlan", |world| completed(world).by("read")),
        read("GetRebalancer", |_| Ask::new(json!({}), "").by("read")),
        read("ExplainRebalancer", |_| {
            Ask::new(json!({ "peer": "stalls-1" }), "").by("read")
        }),
        Row {
            stale_etag: Case::Refused("a new plan has no ETag yet"),
            ..command("CreateRebalancePlan", creation, too_late)
        },
        command("ApproveRebalancePlan", pending, ended),
        command("RejectRebalancePlan", pending, ended),
        command("CancelRebalancePlan", pending, ended),
        command("PauseRebalancePlan", |world| after(world, &["Approve"]), ended),
        command(
            "ResumeRebalancePlan",
            |world| after(world, &["Approve", "Pause"]),
            ended,
        ),
        command("RollbackRebalancePlan", completed, never_ran),
    ]
}
