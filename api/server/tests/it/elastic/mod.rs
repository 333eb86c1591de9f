//! Elastic namespaces. The tests place shards and readers with the controllers' commands.

mod loads;
mod namespaces;
mod resize;
mod watches;
mod why;

use serde_json::{Value, json};
use statemachine::{ObservePeers, Placement, SetReaders, ShapeNamespace, record::Health};

use crate::{
    shards::{get, propose},
    world::{ADMIN, OPERATE, TestResponse, World},
};

/// A key of shard 11, as long as that has not been split.
const KEY: &str = "customer-17";

/// Starts a mesh with the elastic namespace `orders`. Peer `a` owns shards 0 to 11, and `b` the other four.
async fn orders() -> World {
    let world = World::one().await;
    let body = json!({ "id": "orders", "service": "shop", "elastic": { "readersMax": 2 } });
    let created = create(&world, body).await.expect(200);
    for id in ["a", "b", "c"] {
        join(&world, id, true).await.expect(200);
        let seen = vec![(id.parse().unwrap(), Health::Unknown, Health::Alive)];
        propose(&world, ObservePeers { seen }.into()).await;
    }
    place(
        &world,
        &created,
        (0..16).map(|shard| if shard < 12 { "a" } else { "b" }),
    )
    .await;
    world
}

async fn create(world: &World, body: Value) -> TestResponse {
    world.call(ADMIN, "POST", "/meshkit/namespaces", Some(body)).await
}

async fn join(world: &World, id: &str, accepts_ranges: bool) -> TestResponse {
    let body = json!({ "id": id, "endpoints": [format!("{id}:1")], "acceptsRanges": accepts_ranges });
    world
        .call(ADMIN, "POST", "/meshkit/services/shop:join", Some(body))
        .await
}

/// Creates the shards of a new namespace on these owners.
async fn place(world: &World, created: &Value, owners: impl Iterator<Item = &str>) {
    let placement = |owner: &str| Placement {
        owner: owner.parse().ok(),
        replicas: Vec::new(),
    };
    let shape = ShapeNamespace {
        operation: created["operation"].as_str().unwrap().parse().unwrap(),
        done: 0,
        placements: owners.map(placement).collect(),
    };
    propose(world, shape.into()).await;
}

/// Calls a verb of a shard of `orders`, such as `3:split`.
async fn post(world: &World, verb: &str, body: Value) -> TestResponse {
    let path = format!("/meshkit/shards/orders/{verb}");
    world.call(OPERATE, "POST", &path, Some(body)).await
}

async fn set_readers(world: &World, shard: u32, readers: &[&str]) {
    let current = get(world, &format!("/meshkit/shards/orders/{shard}")).await;
    let command = SetReaders {
        id: format!("orders/{shard}").parse().unwrap(),
        version: current["version"].as_u64().unwrap(),
        readers: readers.iter().map(|id| id.parse().unwrap()).collect(),
    };
    propose(world, command.into()).await;
}

/// Lists the number and the range of each shard.
fn ranges(shards: &Value) -> Vec<String> {
    let describe = |shard: &Value| {
        let [first, last] = ["first", "last"].map(|bound| shard["range"][bound].as_str().unwrap());
        format!("{} {first}-{last}", shard["shard"])
    };
    shards.as_array().unwrap().iter().map(describe).collect()
}
