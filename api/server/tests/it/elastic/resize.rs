//! Splits and merges: their results, retries, rights and history.

use serde_json::{Value, json};
use statemachine::{
    presence::{Leases, Pause, ReplicatedHealth, Report, Terms},
    record::format_hash,
    strategy::key_hash,
};

use super::{KEY, create, orders, place, post, ranges};
use crate::{
    shards::get,
    world::{ADMIN, OBSERVE, READ, World},
};

const OWN_SERVICE: &str = "mesh.operate:service/shop";

async fn resize(world: &World, verb: &str, body: Value) -> Value {
    post(world, verb, body).await.expect(200)["shards"].clone()
}

#[tokio::test]
async fn split_and_merge_return_the_new_shards_under_higher_tokens() {
    let world = orders().await;
    let parent = get(&world, "/meshkit/shards/orders/1").await;
    let previewed = resize(&world, "1:split", json!({ "dryRun": true })).await;
    let halves = resize(&world, "1:split", json!({})).await;
    let expected = [
        "16 1000000000000000-17ffffffffffffff",
        "17 1800000000000000-1fffffffffffffff",
    ];
    assert_eq!(ranges(&previewed), expected);
    assert_eq!(ranges(&halves), expected);
    assert_eq!(halves[0]["ownerEndpoints"], json!(["a:1"]));
    let gone = world.call(READ, "GET", "/meshkit/shards/orders/1", None).await;
    assert!(gone.refused(404, "not_found")["hint"].to_string().contains("splits"));

    let merged = resize(&world, "17:merge", json!({ "other": 16, "ifMatch": halves[1]["etag"] })).await;
    assert_eq!(ranges(&merged), ["1 1000000000000000-1fffffffffffffff"]);
    let epochs = [&parent, &halves[0], &merged[0]].map(|shard| shard["token"]["shardEpoch"].as_u64().unwrap());
    assert!(epochs[0] < epochs[1] && epochs[1] < epochs[2], "{epochs:?}");
    let trail = world
        .call(OBSERVE, "GET", "/meshkit/audit?target=shard/orders/1", None)
        .await;
    let detail = &trail.expect(200)["items"][0]["detail"];
    assert_eq!(detail, "orders/1 split into orders/16, orders/17");
}

#[tokio::test]
async fn split_by_key_isolates_the_key_once() {
    let world = orders().await;
    let elsewhere = post(&world, "0:split", json!({ "key": KEY })).await;
    assert_eq!(elsewhere.refused(400, "invalid_argument")["field"], "key");
    let children = resize(&world, "11:split", json!({ "key": KEY })).await;
    let hash = format_hash(key_hash(KEY.as_bytes()));
    assert_eq!(ranges(&children)[1], format!("17 {hash}-{hash}"));
    let mut located = get(&world, &format!("/meshkit/shards:locate?namespace=orders&key={KEY}")).await;
    let serving = located.as_object_mut().unwrap().remove("serving").unwrap();
    assert_eq!(serving["state"], "SERVED");
    assert_eq!(located, children[1]);
    assert_eq!(resize(&world, "17:split", json!({ "key": KEY })).await, json!([]));
    let narrowest = post(&world, "17:split", json!({})).await;
    assert_eq!(narrowest.refused(400, "invalid_argument")["field"], "shard");
}

#[tokio::test]
async fn retry_returns_the_first_result_and_spares_the_shard_that_reuses_the_number() {
    let world = orders().await;
    let requests = [
        ("11:split", json!({ "key": KEY, "idempotencyKey": "isolate" })),
        ("2:split", json!({ "idempotencyKey": "halve" })),
        ("4:merge", json!({ "other": 5, "idempotencyKey": "merge" })),
    ];
    let mut first = Vec::new();
    for (verb, body) in &requests {
        first.push(resize(&world, verb, body.clone()).await);
        // The parent's number is free.
        assert_eq!(first.last(), Some(&resize(&world, verb, body.clone()).await));
    }
    // Now every parent's number belongs to another shard, and 4 and 5 are neighbours again.
    let reused = resize(&world, "8:split", json!({})).await;
    assert_eq!((&reused[0]["shard"], &reused[1]["shard"]), (&json!(4), &json!(5)));
    let before = get(&world, "/meshkit/shards").await["items"].clone();
    for ((verb, body), first) in requests.iter().zip(&first) {
        let again = post(&world, verb, body.clone()).await;
        assert_eq!(again.header("mesh-replayed"), "true", "{verb}");
        assert_eq!(again.expect(200)["shards"], *first, "{verb}");
    }
    assert_eq!(get(&world, "/meshkit/shards").await["items"], before);
}

#[tokio::test]
async fn diff_and_history_tell_apart_the_shards_of_one_number() {
    let world = orders().await;
    let from = get(&world, "/meshkit/shards").await["revision"].clone();
    resize(&world, "0:split", json!({})).await;
    // Number 0 goes to a shard of the other owner.
    resize(&world, "15:split", json!({})).await;
    let diff = get(&world, &format!("/meshkit/shards:diff?fromRevision={from}")).await;
    assert_eq!((&diff["shards"], &diff["moved"]), (&json!(18), &json!(0)));
    let side = |at: usize| ["shard", "ownerBefore", "ownerAfter"].map(|field| diff["changes"][at][field].clone());
    assert_eq!(json!([side(0), side(1)]), json!([[0, "a", ""], [0, "", "b"]]));
    let history = get(&world, "/meshkit/shards/orders/0/history").await;
    let first = |at: usize| history["items"][at]["shard"]["range"]["first"].as_str();
    assert_eq!(
        [0, 1, 2].map(first),
        [Some("f000000000000000"), None, Some("0000000000000000")]
    );
}

#[tokio::test]
async fn limited_scope_reaches_only_its_own_service() {
    let world = orders().await;
    create(&world, json!({ "id": "mail", "service": "mail" }))
        .await
        .expect(200);
    for (verb, path, body) in [
        ("POST", "/meshkit/shards/orders/0:split", Some(json!({}))),
        ("POST", "/meshkit/shards/orders/1:merge", Some(json!({ "other": 2 }))),
        ("GET", "/meshkit/shards:heat?namespace=orders", None),
    ] {
        let other = world.call("mesh.operate:service/mail", verb, path, body.clone()).await;
        other.refused(403, "scope_missing");
        world.call(OWN_SERVICE, verb, path, body).await.expect(200);
    }
}

#[tokio::test]
async fn split_waits_for_the_approval_of_its_namespace_which_stays_readable() {
    let world = orders().await;
    let rules = Some(json!({ "rebalance": { "approvals": "operator" } }));
    let policy = "/meshkit/namespaces/orders:policy";
    world.call(ADMIN, "POST", policy, rules).await.expect(200);
    let split = "/meshkit/shards/orders/3:split";
    let staged = world
        .call(OWN_SERVICE, "POST", split, Some(json!({})))
        .await
        .expect(202);
    let path = format!("/meshkit/approvals/{}", staged["id"].as_str().unwrap());
    let pending = world.call(OWN_SERVICE, "GET", &path, None).await.expect(200);
    let records = pending["effects"]
        .as_array()
        .unwrap()
        .iter()
        .map(|effect| &effect["record"]);
    let expected = ["shard/orders/16", "shard/orders/17", "shard/orders/3"];
    assert_eq!(records.collect::<Vec<_>>(), expected);

    let mut approve = world.request(ADMIN, "POST", &format!("{path}:approve"), Some(json!({})), &[]);
    let bearer = format!("Bearer {}", world.token_of("bob", OWN_SERVICE));
    approve.headers_mut().insert("authorization", bearer.parse().unwrap());
    world.h1(1, None, approve).await.expect(200);
    assert_eq!(get(&world, "/meshkit/shards/orders/17").await["owner"], "a");
    let decided = world.call(OWN_SERVICE, "GET", &path, None).await.expect(200);
    assert_eq!(decided["status"], "APPROVED");
}

fn pause_leases(world: &World, pause: Pause) {
    let mut leases = Leases::default();
    leases.usual.pause = pause;
    world.nodes[0].presence.0.lock().set_terms(Terms::default(), leases);
}

/// Records a heartbeat of peer `a`.
fn report_lease(world: &World, lease_epoch: u64) {
    let (node, peer) = (&world.nodes[0], "a".parse().unwrap());
    let known = ReplicatedHealth::of(node.handle.view().state().mesh.peer(&peer).unwrap());
    let report = Report {
        lease_epoch,
        ..Report::default()
    };
    node.presence.0.lock().record_heartbeat(&peer, known, 0, report);
}

#[tokio::test]
async fn shards_that_may_be_served_are_not_resized_in_the_pause_of_leases() {
    let world = orders().await;
    let body = json!({ "id": "carts", "service": "shop", "ownership": "OWNERSHIP_AFFINITY" });
    place(&world, &create(&world, body).await.expect(200), ["a"; 16].into_iter()).await;
    let keyed = json!({ "idempotencyKey": "halve" });
    let halves = resize(&world, "5:split", keyed.clone()).await;
    assert_eq!(resize(&world, "6:split", json!({})).await[0]["shard"], 5);
    pause_leases(&world, Pause::Running);
    assert_eq!(resize(&world, "5:split", keyed).await, halves);

    let unheard = post(&world, "1:split", json!({})).await.refused(409, "owner_not_ready");
    assert_eq!(unheard["measured"], "in the pause of leases");
    report_lease(&world, 1);
    let merged = post(&world, "1:merge", json!({ "other": 2 })).await;
    merged.refused(409, "owner_not_ready");

    // Without a lease, it serves only its affinity shards.
    report_lease(&world, 0);
    resize(&world, "1:split", json!({})).await;
    let split_carts = || world.call(ADMIN, "POST", "/meshkit/shards/carts/0:split", Some(json!({})));
    split_carts().await.refused(409, "owner_not_ready");
    pause_leases(&world, Pause::None);
    split_carts().await.expect(200);
}
