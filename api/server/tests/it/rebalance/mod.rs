//! The rebalancer's API. No controller runs here: tests commit its commands themselves.

mod plans;
mod policy;
mod reference;
mod watches;

use serde_json::{Value, json};
use statemachine::{AdvancePlan, Placement, ShapeNamespace, record::Guardrail};

use crate::{
    shards::propose,
    world::{ADMIN, OPERATE, TestResponse, World},
};

const PLANS: &str = "/meshkit/rebalance-plans";

async fn post(world: &World, scope: &str, path: &str, body: Value) -> TestResponse {
    world.at(world.leader_number(), scope, "POST", path, Some(body)).await
}

async fn set(world: &World, settings: Value) -> TestResponse {
    let body = json!({ "settings": settings });
    world
        .at(world.leader_number(), ADMIN, "PATCH", "/meshkit/config", Some(body))
        .await
}

/// Registers two peers, and makes a namespace whose shards all belong to the first.
async fn skew(world: &World, peers: [&str; 2], namespace: &str, shards: u32) {
    for peer in peers {
        world.register(peer).await;
    }
    let request = json!({ "id": namespace, "shards": shards });
    let made = post(world, ADMIN, "/meshkit/namespaces", request).await.expect(200);
    for done in (0..shards).step_by(500) {
        let placement = |_| Placement {
            owner: Some(peers[0].parse().unwrap()),
            replicas: Vec::new(),
        };
        let shape = ShapeNamespace {
            operation: text(&made["operation"]).parse().unwrap(),
            done,
            placements: (done..shards.min(done + 500)).map(placement).collect(),
        };
        propose(world, shape.into()).await;
    }
}

/// Returns a mesh in which `full` owns all 8 shards of `orders`, and `empty` owns none.
async fn skewed(world: World) -> World {
    skew(&world, ["full", "empty"], "orders", 8).await;
    world
}

async fn create(world: &World) -> Value {
    let request = json!({ "reason": "full is hot", "ticket": "OPS-7" });
    post(world, OPERATE, PLANS, request).await.expect(200)
}

async fn act(world: &World, plan: &Value, verb: &str) -> TestResponse {
    post(world, OPERATE, &format!("{}:{verb}", path_of(plan)), json!({})).await
}

async fn advance(world: &World, plan: &Value, throttle: Option<Guardrail>) {
    let command = AdvancePlan {
        id: text(&plan["id"]).parse().unwrap(),
        throttle,
        unfit: Default::default(),
    };
    propose(world, command.into()).await;
}

/// Approves a plan and runs all its moves. Between peers that send no heartbeats, a move ends when it begins.
async fn complete(world: &World, plan: &Value) {
    act(world, plan, "approve").await.expect(200);
    for _ in plan["moves"].as_array().unwrap() {
        advance(world, plan, None).await;
    }
}

fn path_of(plan: &Value) -> String {
    format!("{PLANS}/{}", text(&plan["id"]))
}

#[track_caller]
fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Returns one field of each item of a list.
#[track_caller]
fn column(list: &Value, field: &str) -> Value {
    list.as_array()
        .unwrap()
        .iter()
        .map(|item| item[field].clone())
        .collect()
}
