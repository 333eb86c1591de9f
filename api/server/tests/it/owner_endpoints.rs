//! Owners' endpoints in reads and watches of shards.

use serde_json::{Value, json};

use crate::{
    shards::{get, hold, populated},
    watches::Events,
    world::{OBSERVE, OPERATE, READ, World},
};

const WATCH: &str = "/meshkit/shards:watch?namespace=orders&snapshot=true";

async fn patch(world: &World, peer: &str, body: Value) {
    let path = format!("/meshkit/peers/{peer}");
    world.call(OPERATE, "PATCH", &path, Some(body)).await.expect(200);
}

/// Opens a watch and checks its snapshot. Returns the watch and the snapshot's token.
async fn open(world: &World, path: &str) -> (Events, String) {
    let mut events = Events::of(world, 1, path).await;
    assert_eq!(events.next_non_progress().await.name, "begun");
    let snapshot = events.next_non_progress().await;
    let first = &snapshot.data["snapshot"]["items"][0]["shard"];
    assert_eq!(first["ownerEndpoints"], json!(["h:1"]), "{snapshot:?}");
    (events, snapshot.id.unwrap())
}

#[tokio::test]
async fn get_and_locate_return_current_endpoints_despite_a_matching_etag() {
    let world = populated().await;
    let locate = "/meshkit/shards:locate?namespace=orders&key=customer-17";
    for (path, owner) in [("/meshkit/shards/orders/1", "p2"), (locate, "p1")] {
        let first = world.call(READ, "GET", path, None).await;
        assert_eq!(first.expect(200)["ownerEndpoints"], json!(["h:1"]));
        let cached = [("if-none-match", first.header("etag"))];
        assert_eq!(world.with(READ, "GET", path, None, &cached).await.status, 304);
        patch(&world, owner, json!({ "endpoints": ["new:1", "new:2"] })).await;
        let second = world.with(READ, "GET", path, None, &cached).await.expect(200);
        assert_eq!(second["ownerEndpoints"], json!(["new:1", "new:2"]));
    }
    let list = get(&world, "/meshkit/shards").await;
    assert_eq!(list["items"][0]["ownerEndpoints"], json!([]));
}

#[tokio::test]
async fn endpoint_changes_reach_live_and_resumed_watches_that_ask_for_them() {
    let world = populated().await;
    let following = format!("{WATCH}&followEndpoints=true");
    let (mut plain, plain_token) = open(&world, WATCH).await;
    let (mut live, token) = open(&world, &following).await;
    // Neither of these two changes the endpoints of an owner.
    world.register("idle").await;
    patch(&world, "p2", json!({ "weight": 200 })).await;
    patch(&world, "p1", json!({ "endpoints": ["new:1"] })).await;
    hold(&world, "orders/0", "pause").await;

    let notice = live.next_non_progress().await;
    let expected = json!([{ "peer": "p1", "endpoints": ["new:1"] }]);
    assert_eq!(notice.data["unit"]["endpointChanges"], expected);
    for events in [&mut live, &mut plain] {
        let paused = events.next_non_progress().await.data;
        for side in ["before", "after"] {
            let shard = &paused["unit"]["changes"][0][side]["shard"];
            assert_eq!(shard["ownerEndpoints"], json!(["new:1"]), "{paused}");
        }
    }
    drop(live);
    let mut resumed = Events::of(&world, 1, &format!("{following}&token={token}")).await;
    assert_eq!(resumed.next_non_progress().await.name, "begun");
    assert_eq!(resumed.next_non_progress().await, notice);

    // The plain watch may have missed endpoint changes, so its token must not continue this one.
    let path = format!("{following}&token={plain_token}");
    let refusal = world.call(OBSERVE, "GET", &path, None).await;
    assert_eq!(refusal.json()["code"], "token_mismatch");
}
