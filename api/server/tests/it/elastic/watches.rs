//! Watches of elastic shards, by clients that accept ranges and by those that do not.

use serde_json::{Value, json};

use super::{create, orders, place, post, set_readers};
use crate::{
    shards::get,
    watches::Events,
    world::{OBSERVE, OPERATE, World},
};

const WATCH: &str = "/meshkit/shards:watch?snapshot=true";

/// Opens a watch. Returns it with the ids in its snapshot, and the snapshot's token.
async fn open(world: &World, path: &str) -> (Events, Vec<String>, String) {
    let mut events = Events::of(world, 1, path).await;
    assert_eq!(events.next_non_progress().await.name, "begun");
    let snapshot = events.next_non_progress().await;
    let id = |item: &Value| {
        format!(
            "{}/{}",
            item["shard"]["namespace"].as_str().unwrap(),
            item["shard"]["shard"]
        )
    };
    let ids = snapshot.data["snapshot"]["items"].as_array().unwrap().iter().map(id);
    (events, ids.collect(), snapshot.id.unwrap())
}

/// Lists the type and the id of each change in the next unit.
async fn next_changes(events: &mut Events) -> Vec<String> {
    let unit = events.next_non_progress().await.data;
    let describe = |change: &Value| ["type", "id"].map(|field| change[field].as_str().unwrap()).join(" ");
    unit["unit"]["changes"]
        .as_array()
        .unwrap()
        .iter()
        .map(describe)
        .collect()
}

#[tokio::test]
async fn split_is_one_unit_for_routers_owners_and_watches_of_all_kinds() {
    let world = orders().await;
    let mut watches = Vec::new();
    for (path, count) in [
        (format!("{WATCH}&acceptsRanges=true&namespace=orders"), 16),
        (format!("{WATCH}&acceptsRanges=true&peer=b"), 4),
        ("/meshkit/watch?snapshot=true&kinds=shard".to_owned(), 16),
    ] {
        let (events, ids, _) = open(&world, &path).await;
        assert_eq!(ids.len(), count, "{path}");
        watches.push(events);
    }
    post(&world, "13:split", json!({})).await.expect(200);
    for events in &mut watches {
        let expected = ["ADDED orders/16", "ADDED orders/17", "REMOVED orders/13"];
        assert_eq!(next_changes(events).await, expected);
    }
    let one = format!("{WATCH}&acceptsRanges=true&namespace=orders&allowMissing=false&shard=");
    assert_eq!(open(&world, &format!("{one}17")).await.1, ["orders/17"]);
    let gone = world.call(OBSERVE, "GET", &format!("{one}13"), None).await;
    gone.refused(404, "not_found");
}

#[tokio::test]
async fn client_without_ranges_gets_only_fixed_shards_and_its_token_stays_valid() {
    let world = orders().await;
    let fixed = create(&world, json!({ "id": "fixed", "service": "shop", "shards": 1 })).await;
    place(&world, &fixed.expect(200), ["a"].into_iter()).await;
    let (mut current, ..) = open(&world, &format!("{WATCH}&acceptsRanges=true")).await;
    let (mut old, ids, token) = open(&world, WATCH).await;
    assert_eq!(ids, ["fixed/0"]);
    post(&world, "0:split", json!({})).await.expect(200);
    world
        .call(OPERATE, "POST", "/meshkit/shards/fixed/0:pause", None)
        .await
        .expect(200);
    assert_eq!(next_changes(&mut old).await, ["CHANGED fixed/0"]);
    assert_eq!(next_changes(&mut current).await.len(), 3);

    let mut upgraded = Events::of(&world, 1, &format!("{WATCH}&acceptsRanges=true&token={token}")).await;
    assert_eq!(upgraded.next_non_progress().await.name, "begun");
    assert_eq!(next_changes(&mut upgraded).await.len(), 3);
}

#[tokio::test]
async fn client_without_ranges_is_refused_as_soon_as_its_namespace_is_elastic() {
    let world = World::one().await;
    let path = format!("{WATCH}&namespace=orders&allowMissing=true&progressInterval=10s");
    let (mut waiting, _, token) = open(&world, &path).await;
    create(&world, json!({ "id": "orders", "service": "shop" }))
        .await
        .expect(200);
    assert_eq!(waiting.next_non_progress().await.data["code"], "client_too_old");
    for path in [format!("{path}&token={token}"), path] {
        let problem = world
            .call(OBSERVE, "GET", &path, None)
            .await
            .refused(409, "client_too_old");
        assert_eq!(
            (&problem["limit"], &problem["retryable"]),
            (&json!("release 0.3.0"), &json!(false))
        );
    }
}

#[tokio::test]
async fn reader_gets_its_shards_and_routers_follow_its_endpoints() {
    let world = orders().await;
    let own = format!("{WATCH}&acceptsRanges=true&peer=c");
    let (mut reader, ids, _) = open(&world, &own).await;
    assert!(ids.is_empty(), "{ids:?}");
    let routed = format!("{WATCH}&acceptsRanges=true&namespace=orders&followEndpoints=true");
    let (mut router, ..) = open(&world, &routed).await;
    set_readers(&world, 5, &["c"]).await;
    assert_eq!(next_changes(&mut reader).await, ["ADDED orders/5"]);
    assert_eq!(open(&world, &own).await.1, ["orders/5"]);
    let unit = router.next_non_progress().await.data;
    let endpoints = &unit["unit"]["changes"][0]["after"]["shard"]["readerEndpoints"];
    assert_eq!(*endpoints, json!([{ "peer": "c", "endpoints": ["c:1"] }]));

    let moved = Some(json!({ "endpoints": ["c:2"] }));
    world
        .call(OPERATE, "PATCH", "/meshkit/peers/c", moved)
        .await
        .expect(200);
    let expected = json!([{ "peer": "c", "endpoints": ["c:2"] }]);
    assert_eq!(
        router.next_non_progress().await.data["unit"]["endpointChanges"],
        expected
    );
    assert_eq!(
        get(&world, "/meshkit/shards/orders/5").await["readerEndpoints"],
        expected
    );
    set_readers(&world, 5, &[]).await;
    assert_eq!(next_changes(&mut reader).await, ["REMOVED orders/5"]);
}
