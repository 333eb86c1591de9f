//! Watches that cannot open: during an outage, or because they name a record that does not exist.

use std::time::Duration;

use proto::v1::{WatchShardsRequest, watch_service_client::WatchServiceClient};
use serde_json::json;
use statemachine::{NodeId, ShapeNamespace};
use tokio::time::Instant;

use crate::{
    regions::pair,
    sessions::Browser,
    shards::{populated, propose},
    watches::Events,
    world::{ADMIN, OBSERVE, World, until},
};

const PEERS: &str = "/meshkit/peers:watch";
const SHARDS: &str = "/meshkit/shards:watch?snapshot=true";

#[tokio::test]
async fn follower_without_a_leader_ends_its_watches_and_resumes_none() {
    let world = World::with_partitions().await;
    let follower = world.follower_number();
    cut_off_node_ends_its_watches(&world, follower).await;
}

#[tokio::test]
async fn learner_serves_watches_until_it_is_cut_off() {
    let world = World::with_partitions().await;
    let learner = world.follower_number();
    let voters = (1..=3).filter(|node| *node != learner).map(NodeId).collect();
    let deadline = Instant::now() + Duration::from_secs(20);
    world.leader().handle.change_membership(voters, deadline).await.unwrap();
    let handle = &world.node(learner).handle;
    until("the node is a learner", || async {
        handle.status().role == raft::Role::Learner
    })
    .await;
    cut_off_node_ends_its_watches(&world, learner).await;
}

async fn cut_off_node_ends_its_watches(world: &World, node: u64) {
    let mut events = Events::of(world, node, PEERS).await;
    events.next_non_progress().await;
    world.register("p").await;
    assert_eq!(events.next_non_progress().await.data["unit"]["target"], "peer/p");
    (1..=3).for_each(|other| world.network.partition(node, other));
    let end = tokio::time::timeout(Duration::from_secs(20), events.next_non_progress()).await;
    let problem = end.expect("the watch goes on").data;
    assert_eq!(problem["code"], "unavailable");
    let resume = format!("{PEERS}?token={}", problem["token"].as_str().unwrap());
    world
        .at(node, OBSERVE, "GET", &resume, None)
        .await
        .refused(503, "unavailable");
    Events::of(world, world.leader_number(), &resume).await;
}

#[tokio::test]
async fn retryable_refusal_is_an_error_event_only_for_the_watch_of_a_session() {
    let world = World::one().await;
    let browser = Browser::sign_in(&world, 1, OBSERVE).await;
    let get = |path, headers| world.h1(1, None, browser.request("GET", path, None, headers));
    let bearer = format!("Bearer {}", world.token(OBSERVE));
    let token = [("authorization", bearer.as_str())];
    let invalid = get("/meshkit/peers:watch?progressInterval=99s", &[][..]).await;
    invalid.refused(400, "invalid_argument");

    *world.node(1).facts.corrupt.lock() = true;
    let answer = get(PEERS, &[]).await;
    assert_eq!(answer.status, 200);
    assert_eq!(answer.header("content-type"), "text/event-stream");
    assert_eq!(answer.header("cache-control"), "no-store");
    assert_eq!(answer.header(meshkit_api_server::error::CODE), "unavailable");
    // An `id` field would overwrite the browser's `Last-Event-ID`.
    assert!(answer.body.starts_with(b"retry: 1000\nevent: error\ndata: {") && answer.body.ends_with(b"}\n\n"));
    get(PEERS, &token).await.refused(503, "unavailable");
    get("/meshkit/peers", &[]).await.refused(503, "unavailable");

    *world.node(1).facts.corrupt.lock() = false;
    let mut events = Events::open(&world, 1, true, browser.request("GET", PEERS, None, &[])).await;
    assert_eq!(events.next_non_progress().await.name, "begun");
}

#[tokio::test]
async fn unknown_session_is_told_to_retry_only_while_the_node_cannot_verify_it() {
    let (issuer, world) = tokio::join!(World::one(), World::one());
    let browser = Browser::sign_in(&issuer, 1, OBSERVE).await;
    let request = || browser.request("GET", PEERS, None, &[]);
    world.h1(1, None, request()).await.refused(401, "unauthenticated");
    world.node(1).handle.shutdown(Duration::from_secs(20)).await.unwrap();
    let mut events = Events::open(&world, 1, true, request()).await;
    assert_eq!(events.response.status(), 200);
    assert_eq!(events.next_non_progress().await.data["retryable"], true);
    assert_eq!(events.next().await, None);
}

#[tokio::test]
async fn rest_watch_requires_only_its_namespace_by_default() {
    let world = populated().await;
    for (filter, name) in [
        ("namespace=ordres", "ordres"),
        ("namespace=orders&shard=12", "orders/12"),
        ("owner=p9", "p9"),
    ] {
        let path = format!("{SHARDS}&{filter}");
        let refused = if name == "ordres" {
            path.clone()
        } else {
            Events::of(&world, 1, &path).await;
            format!("{path}&allowMissing=false")
        };
        for consistency in ["linearizable", "local"] {
            let headers = [("mesh-consistency", consistency), ("mesh-timeout", "30s")];
            let answer = world.with(OBSERVE, "GET", &refused, None, &headers).await;
            assert!(answer.refused(404, "not_found")["detail"].to_string().contains(name));
        }
        Events::of(&world, 1, &format!("{path}&allowMissing=true")).await;
    }
    Events::of(
        &world,
        1,
        &format!("{SHARDS}&namespace=Orders+&shard=11&owner=P4&allowMissing=false"),
    )
    .await;
    Events::of(&world, 1, &format!("{SHARDS}&peer=not-yet-registered")).await;
}

#[tokio::test]
async fn grpc_watch_waits_for_a_missing_namespace_unless_told_otherwise() {
    let world = World::one().await;
    let mut client = WatchServiceClient::new(world.channel(1, None).await);
    for (allow_missing, refusal) in [(None, None), (Some(false), Some(tonic::Code::NotFound))] {
        let request = WatchShardsRequest {
            namespace: "orders".to_owned(),
            snapshot: true,
            allow_missing,
            ..WatchShardsRequest::default()
        };
        let opened = client.watch_shards(world.grpc(OBSERVE, request)).await;
        assert_eq!(opened.err().map(|status| status.code()), refusal);
    }
}

#[tokio::test]
async fn resumed_watch_of_a_deleted_namespace_receives_the_removals() {
    let world = populated().await;
    let path = "/meshkit/shards:watch?namespace=users";
    let token = Events::of(&world, 1, path).await.next_non_progress().await.id.unwrap();
    let delete = "/meshkit/namespaces/users?force=true&confirm=users";
    let deleting = world.call(ADMIN, "DELETE", delete, None).await.expect(200);
    let remove_shards = ShapeNamespace {
        operation: deleting["operation"].as_str().unwrap().parse().unwrap(),
        done: 0,
        placements: Vec::new(),
    };
    propose(&world, remove_shards.into()).await;
    let open = async |headers| Events::open(&world, 1, false, world.request(OBSERVE, "GET", path, None, headers)).await;
    assert_eq!(open(&[][..]).await.response.status(), 404);

    let resume = [("last-event-id", token.as_str())];
    let mut events = open(&resume).await;
    assert_eq!(events.next_non_progress().await.name, "begun");
    assert_eq!(
        events.next_non_progress().await.data["unit"]["changes"][5]["type"],
        "REMOVED"
    );
}

#[tokio::test]
async fn lagging_node_does_not_deny_a_new_namespace() {
    let (active, lagging) = pair(1, 1).await;
    active.register("p1").await;
    let namespace = json!({ "id": "orders", "shards": 1 });
    let created = active.call(ADMIN, "POST", "/meshkit/namespaces", Some(namespace)).await;
    created.expect(200);
    let local = |path: &str| lagging.request(OBSERVE, "GET", path, None, &[("mesh-consistency", "local")]);
    let read = lagging.h1(1, None, local("/meshkit/namespaces/orders")).await;
    read.refused(404, "not_found");
    let events = Events::open(&lagging, 1, false, local(&format!("{SHARDS}&namespace=orders"))).await;
    assert_eq!(events.response.status(), 200);
}
