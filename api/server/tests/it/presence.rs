//! Load and hand-over in heartbeats, and the reads that show them.

use std::time::Duration;

use meshkit_api_server::Config;
use proto::v1::{WatchShardsRequest, watch_message, watch_service_client::WatchServiceClient};
use raft::{env::Clock as _, testing::SystemClock};
use serde_json::{Value, json};
use statemachine::{ObservePeers, PeerId, ShapeNamespace, record::Health};
use tokio::time::{Instant, sleep};

use crate::{
    shards::{get, hold, populated, propose},
    world::{ADMIN, OBSERVE, READ, TestResponse, World, until},
};

/// Returns four live peers. `p2` owns shards 1, 5 and 9 of `orders`.
async fn alive() -> World {
    let world = populated().await;
    let seen = ["p1", "p2", "p3", "p4"].map(|id| (PeerId::new(id).unwrap(), Health::Unknown, Health::Alive));
    propose(&world, ObservePeers { seen: seen.into() }.into()).await;
    world
}

pub async fn beat(world: &World, peer: &str, body: Value) -> TestResponse {
    let expiry = SystemClock::default().wall_ms() / 1000 + 3600;
    let subject = format!("spiffe://m1/peer/{peer}");
    let claims = json!({ "iss": "tests", "aud": "m1", "sub": subject, "exp": expiry, "scope": "mesh.peer" });
    let path = format!("/meshkit/peers/{peer}:heartbeat");
    let mut request = world.request(READ, "POST", &path, Some(body), &[]);
    let bearer = format!("Bearer {}", world.sign(&claims));
    request.headers_mut().insert("authorization", bearer.parse().unwrap());
    world.h1(1, None, request).await
}

fn revision(world: &World) -> u64 {
    world.leader().handle.view().position().revision.0
}

/// Returns the lease for a view at `seen`, in seconds.
async fn lease(world: &World, peer: &str, seen: u64) -> f64 {
    let response = beat(world, peer, json!({ "seenRevision": seen })).await.expect(200);
    let lease = response["lease"].as_str().unwrap();
    lease.trim_end_matches('s').parse().unwrap()
}

/// Sends heartbeats until the lease for a view at `seen` is below `seconds`, and returns it.
async fn lease_below(world: &World, peer: &str, seen: u64, seconds: f64) -> f64 {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let lease = lease(world, peer, seen).await;
        if lease < seconds {
            return lease;
        }
        assert!(Instant::now() < deadline, "{peer} keeps a lease of {lease} s");
        sleep(Duration::from_millis(50)).await;
    }
}

async fn change(world: &World, verb: &str, path: &str, body: Option<Value>) -> Value {
    world
        .call(ADMIN, verb, &format!("/meshkit/{path}"), body)
        .await
        .expect(200)
}

async fn observe(world: &World, peer: &str, from: Health, to: Health) {
    let seen = vec![(PeerId::new(peer).unwrap(), from, to)];
    propose(world, ObservePeers { seen }.into()).await;
}

/// Moves a shard to `p5`, which sends no heartbeats, so the move skips its first step.
async fn move_away(world: &World, shard: &str) -> Value {
    change(
        world,
        "POST",
        &format!("shards/{shard}:move"),
        Some(json!({ "to": "p5" })),
    )
    .await
}

#[tokio::test]
async fn lease_ends_for_a_view_that_lacks_any_kind_of_loss() {
    let world = alive().await;
    world.register("p5").await;
    let etag = get(&world, "/meshkit/config").await["etag"].clone();
    let patch = json!({ "settings": { "presence.lease": "1s" }, "ifMatch": etag });
    let config = change(&world, "PATCH", "config", Some(patch)).await;
    assert_eq!(config["leaseChange"]["takesEffectAfter"], "122s");
    let before = revision(&world);
    // A shard of p2 is disabled and enabled, which only raises its token.
    hold(&world, "orders/1", "disable").await;
    hold(&world, "orders/1", "enable").await;
    // p4 loses a shard while it is dead, and returns.
    observe(&world, "p4", Health::Alive, Health::Dead).await;
    assert_eq!(move_away(&world, "orders/3").await["owner"], "p5");
    observe(&world, "p4", Health::Dead, Health::Alive).await;
    // p1 must stop a shard.
    assert_eq!(move_away(&world, "orders/0").await["moving"]["step"], "STOPPING");
    for peer in ["p2", "p4", "p1"] {
        lease_below(&world, peer, before, 0.001).await;
    }
    // p3 has lost nothing until its other namespace is deleted.
    hold(&world, "orders/2", "pause").await;
    assert!(lease(&world, "p3", before).await >= 10.0);
    let deleted = change(&world, "DELETE", "namespaces/users?force=true&confirm=users", None).await;
    let shape = ShapeNamespace {
        operation: deleted["operation"].as_str().unwrap().parse().unwrap(),
        done: 0,
        placements: Vec::new(),
    };
    propose(&world, shape.into()).await;
    lease_below(&world, "p3", before, 0.001).await;
    for peer in ["p1", "p2", "p3", "p4"] {
        assert!(lease(&world, peer, revision(&world)).await >= 10.0, "{peer}");
    }
}

#[tokio::test]
async fn lease_of_a_lagging_view_counts_from_the_first_loss_that_it_lacks() {
    let world = alive().await;
    let before = revision(&world);
    hold(&world, "orders/1", "disable").await;
    let between = revision(&world);
    assert!(lease_below(&world, "p2", before, 9.5).await > 0.0);
    hold(&world, "orders/5", "disable").await;
    let (newer, older) = (lease(&world, "p2", between).await, lease(&world, "p2", before).await);
    assert!(older < 9.5 && newer >= older + 0.5, "{older} s and {newer} s");
}

#[tokio::test]
async fn lease_without_a_reported_view_runs_out_only_after_an_unacknowledged_loss() {
    let world = alive().await;
    world.register("p5").await;
    move_away(&world, "orders/0").await;
    hold(&world, "orders/1", "disable").await;
    lease_below(&world, "p2", 0, 10.0).await;
    assert!(lease(&world, "p1", 0).await >= 10.0);
}

#[tokio::test]
async fn registered_peer_whose_view_is_ahead_loses_only_its_own_lease() {
    let world = alive().await;
    assert!(lease(&world, "p1", revision(&world) + 1_000).await < 0.001);
    for peer in ["p2", "p1"] {
        assert!(lease(&world, peer, revision(&world)).await >= 10.0, "{peer}");
    }
}

/// Returns the revision up to which the leader says that a view at `seen` is complete.
async fn unchanged_until(world: &World, peer: &str, seen: u64) -> u64 {
    let response = beat(world, peer, json!({ "seenRevision": seen })).await.expect(200);
    response["unchangedUntil"].as_u64().unwrap()
}

#[tokio::test]
async fn heartbeat_advances_a_view_only_up_to_the_next_change_of_its_shards() {
    let world = alive().await;
    world.register("p5").await;
    let before = revision(&world);
    hold(&world, "orders/1", "pause").await;
    let paused = revision(&world);
    move_away(&world, "orders/0").await;
    let moving = revision(&world);
    world.register("p6").await;
    until("a view that lacks nothing reaches the last revision", || async {
        unchanged_until(&world, "p1", moving).await == revision(&world)
    })
    .await;
    // The owner, the source and the target of a move.
    for (peer, changed_at) in [("p2", paused), ("p1", moving), ("p5", moving)] {
        assert_eq!(unchanged_until(&world, peer, before).await, changed_at - 1, "{peer}");
    }
    for unknown in [0, revision(&world) + 1_000] {
        assert_eq!(unchanged_until(&world, "p1", unknown).await, 0);
    }
}

/// Returns the progress interval of a new shard watch, in seconds.
async fn progress_interval(world: &World, sparse_progress: bool) -> i64 {
    let request = WatchShardsRequest {
        sparse_progress,
        ..WatchShardsRequest::default()
    };
    let mut client = WatchServiceClient::new(world.channel(1, None).await);
    let watch = client.watch_shards(world.grpc(OBSERVE, request)).await;
    let first = watch.unwrap().into_inner().message().await.unwrap().unwrap();
    let Some(watch_message::Message::Begun(begun)) = first.message else {
        panic!("{first:?}");
    };
    begun.progress_interval.unwrap().seconds
}

#[tokio::test]
async fn progress_is_sparse_only_on_request_and_in_a_large_mesh() {
    let mut config = Config::default();
    config.limits.connections_per_address_anonymous_max = 1_000;
    let world = World::new(1, config).await;
    assert_eq!(progress_interval(&world, true).await, 1);
    let mut others = Vec::new();
    for _ in 0..256 {
        others.push(world.channel(1, None).await);
    }
    assert_eq!(progress_interval(&world, false).await, 1);
    assert_eq!(progress_interval(&world, true).await, 5);
}

#[tokio::test]
async fn strain_raises_the_spread_up_to_a_limit_and_only_in_a_large_mesh() {
    let mut config = Config::default();
    config.limits.connections_per_address_anonymous_max = 1_000;
    let world = World::new(1, config).await;
    let spread = async |queue_s| {
        *world.node(1).facts.queue_time.lock() = Duration::from_secs(queue_s);
        let request = world.request(READ, "GET", "/meshkit/peers", None, &[("mesh-routing", "0")]);
        world.h1(1, None, request).await.header("mesh-spread-ms").to_owned()
    };
    assert_eq!(spread(2).await, "");
    let mut others = Vec::new();
    for _ in 0..256 {
        others.push(world.channel(1, None).await);
    }
    assert_eq!(
        [spread(0).await, spread(2).await, spread(60).await],
        ["64", "2000", "5000"]
    );
}

fn hot(shard: u32, load: u64) -> Value {
    json!({ "namespace": "orders", "shard": shard, "load": load })
}

/// Reads all pages of shard loads, as `[shard, load, measured]`.
async fn loads(world: &World, query: &str) -> Vec<Value> {
    let (mut rows, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = get(world, &format!("/meshkit/shards:loads?limit=2&cursor={cursor}{query}")).await;
        let items = page["items"].as_array().unwrap().iter();
        rows.extend(items.map(|item| json!([item["shard"], item["load"], item["measured"]])));
        cursor = page["nextCursor"].as_str().unwrap().to_owned();
        if cursor.is_empty() {
            return rows;
        }
    }
}

#[tokio::test]
async fn hottest_entries_for_shards_of_others_are_ignored_and_the_lease_is_renewed() {
    let world = alive().await;
    let hottest = [hot(1, 20), hot(0, 9_000), hot(5, 70), hot(99, 1)];
    let response = beat(
        &world,
        "p2",
        json!({ "capacity": 500, "load": 100, "hottest": hottest }),
    )
    .await;
    let response = response.expect(200);
    assert_eq!(response["lease"], "10s");
    assert_eq!(response["hottestNotOwned"], json!(["orders/0", "orders/99"]));
    let presence = &get(&world, "/meshkit/presence").await["items"][1];
    assert_eq!(presence["hottest"], json!([hot(5, 70), hot(1, 20)]));
    assert_eq!(presence["shards"], 3);
    let rows = loads(&world, "&namespace=orders&shards=0&shards=9").await;
    assert_eq!(json!(rows), json!([[0, null, false], [9, 10, false]]));
}

#[tokio::test]
async fn malformed_hottest_is_refused_with_a_hint_and_changes_nothing() {
    let world = alive().await;
    let many = |count| (0..count).map(|shard| hot(shard, 1)).collect::<Value>();
    let body = json!({ "load": 7, "hottest": many(16) });
    beat(&world, "p2", body).await.expect(200);
    for (hottest, hint) in [
        (many(17), "only the heaviest"),
        (json!([hot(1, 1), hot(1, 2)]), "one entry per shard"),
        (json!([{ "shard": 1 }]), "namespace"),
        (json!([{ "namespace": "orders", "load": u64::MAX.to_string() }]), "unit"),
    ] {
        let response = beat(&world, "p2", json!({ "load": 8, "hottest": hottest })).await;
        let problem = response.refused(400, "invalid_argument");
        assert!(problem["hint"].as_str().unwrap().contains(hint), "{problem}");
    }
    assert_eq!(get(&world, "/meshkit/presence").await["items"][1]["load"], 7);
}

#[tokio::test]
async fn shard_loads_split_the_rest_evenly_and_need_a_capacity() {
    let world = alive().await;
    let body = json!({ "capacity": 500, "load": 100, "hottest": [hot(5, 70)] });
    beat(&world, "p2", body).await.expect(200);
    beat(&world, "p1", json!({ "load": 100 })).await.expect(200);
    let rows = loads(&world, "&namespace=orders&shards=9&shards=5&shards=1&shards=0").await;
    let expected = json!([[0, null, false], [1, 15, false], [5, 70, true], [9, 15, false]]);
    assert_eq!(json!(rows), expected);
    assert_eq!(loads(&world, "&namespace=orders").await.len(), 12);
    assert_eq!(loads(&world, "").await.len(), 18);
    for (query, status, code) in [
        ("shards=1", 400, "invalid_argument"),
        ("namespace=no", 404, "not_found"),
    ] {
        let path = format!("/meshkit/shards:loads?{query}");
        world.call(READ, "GET", &path, None).await.refused(status, code);
    }
}

#[tokio::test]
async fn hand_over_keeps_the_lease_and_ends_if_no_shard_can_move() {
    let world = alive().await;
    let report = async |peer, condition| beat(&world, peer, json!({ "condition": condition })).await.expect(200);
    for peer in ["p1", "p3", "p4"] {
        report(peer, "READY").await;
    }
    let response = report("p2", "HANDING_OVER").await;
    assert_eq!(response["lease"], "10s");
    assert_eq!(response["handOverEnded"], false);
    let presence = get(&world, "/meshkit/presence").await;
    assert_eq!(presence["items"][1]["condition"], "HANDING_OVER");

    for shard in ["orders/1", "orders/5", "orders/9"] {
        hold(&world, shard, "pause").await;
    }
    assert_eq!(report("p2", "HANDING_OVER").await["handOverEnded"], true);

    report("p3", "LEAVING").await;
    assert_eq!(report("p1", "HANDING_OVER").await["handOverEnded"], false);
    assert_eq!(report("p4", "HANDING_OVER").await["handOverEnded"], true);

    world.register("empty").await;
    assert_eq!(report("empty", "READY").await["handOverEnded"], false);
    assert_eq!(report("empty", "HANDING_OVER").await["handOverEnded"], true);
}
