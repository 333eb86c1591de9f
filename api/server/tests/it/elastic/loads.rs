//! Load by range in heartbeats, and the reads that show it.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use statemachine::{ObservePeers, record::Health};

use super::{create, join, place, post};
use crate::{
    shards::{get, propose},
    world::{READ, World},
};

/// Starts a mesh in which peer `a` owns all shards, and shard 0 has been split at a quarter. Returns the peer's secret.
async fn one_owner() -> (World, String) {
    let world = World::one().await;
    let created = create(&world, json!({ "id": "orders", "service": "shop" })).await;
    let joined = join(&world, "a", true).await.expect(200);
    let seen = vec![("a".parse().unwrap(), Health::Unknown, Health::Alive)];
    propose(&world, ObservePeers { seen }.into()).await;
    place(&world, &created.expect(200), ["a"; 16].into_iter()).await;
    let cuts = json!({ "cuts": ["0400000000000000"] });
    post(&world, "0:split", cuts).await.expect(200);
    (world, joined["secret"].as_str().unwrap().to_owned())
}

async fn beat(world: &World, secret: &str, range_loads: Vec<Value>) {
    let body = json!({ "capacity": 100_000, "load": 10_000, "rangeLoads": range_loads });
    let mut request = world.request(READ, "POST", "/meshkit/peers/a:heartbeat", Some(body), &[]);
    let bearer = format!("Bearer {secret}").parse().unwrap();
    request.headers_mut().insert("authorization", bearer);
    world.h1(1, None, request).await.expect(200);
}

/// Returns a valid entry, with some fields replaced.
async fn entry(world: &World, shard: u32, fields: Value) -> Value {
    let epoch = get(world, &format!("/meshkit/shards/orders/{shard}")).await["token"]["shardEpoch"].clone();
    let mut entry = json!({ "namespace": "orders", "shard": shard, "epoch": epoch, "load": 100 });
    entry
        .as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    entry
}

/// Lists shard loads, as `[shard, load, measured]`.
async fn rows(world: &World, query: &str) -> Value {
    let page = get(world, &format!("/meshkit/shards:loads?namespace=orders&{query}")).await;
    let row = |item: &Value| json!([item["shard"], item["load"], item["measured"] == true]);
    page["items"].as_array().unwrap().iter().map(row).collect()
}

#[tokio::test]
async fn shard_loads_skip_unused_numbers_and_rank_the_heaviest() {
    let (world, secret) = one_owner().await;
    let octiles = STANDARD.encode((1_u64 << 60).to_be_bytes().repeat(7));
    let hot = entry(&world, 1, json!({ "load": 4_000, "octiles": octiles })).await;
    beat(&world, &secret, vec![hot]).await;
    // The next heartbeat need not repeat the entries.
    beat(&world, &secret, Vec::new()).await;

    assert_eq!(
        rows(&world, "limit=2").await,
        json!([[1, 4_000, true], [2, 400, false]])
    );
    let children = rows(&world, "shards=0&shards=16&shards=17").await;
    assert_eq!(children, json!([[16, 100, false], [17, 300, false]]));
    let heaviest = rows(&world, "heaviestFirst=true&shards=16&shards=17&shards=1&limit=2").await;
    assert_eq!(heaviest, json!([[1, 4_000, true], [17, 300, false]]));

    let top = get(&world, "/meshkit/shards:loads?heaviestFirst=true&limit=1").await;
    assert_eq!(top["items"][0]["range"]["first"], "1000000000000000");
    assert_eq!(
        (&top["peers"][0]["peer"], &top["peers"][0]["percent"]),
        (&json!("a"), &json!(100))
    );
    assert_eq!(top["nextCursor"].as_str().unwrap_or_default(), "");

    let heat = get(&world, "/meshkit/shards:heat?namespace=orders").await;
    let loads = &heat["columns"][0]["loads"];
    assert_eq!((&loads[0], &loads[16]), (&json!(25), &json!(250)));
    assert_eq!(heat["columns"][0]["loadsMilli"][0], 25_000);
    let missing = world
        .call(READ, "GET", "/meshkit/shards:heat?namespace=none", None)
        .await;
    missing.expect(404);
}

#[tokio::test]
async fn forged_range_loads_are_ignored_and_never_refuse_the_heartbeat() {
    let (world, secret) = one_owner().await;
    let forgeries = [
        json!({ "epoch": 1 }),
        json!({ "namespace": "not a name" }),
        json!({ "shard": 0 }),
        json!({ "load": 1_u64 << 52 }),
        json!({ "readLoad": 101 }),
        json!({ "octiles": STANDARD.encode([0x10; 55]) }),
        json!({ "octiles": STANDARD.encode([0x10; 64]) }),
        json!({ "octiles": STANDARD.encode([0xff; 56]) }),
    ];
    let mut entries = Vec::new();
    for fields in forgeries.iter().chain([&forgeries[0]; 56]) {
        entries.push(entry(&world, 1, fields.clone()).await);
    }
    // This entry is valid, but beyond the limit.
    entries.push(entry(&world, 2, json!({})).await);
    beat(&world, &secret, entries).await;
    let expected = json!([[1, 625, false], [2, 625, false]]);
    assert_eq!(rows(&world, "limit=2").await, expected);

    beat(&world, &secret, vec![entry(&world, 1, json!({})).await]).await;
    assert_eq!(rows(&world, "limit=1").await, json!([[1, 100, true]]));
}
