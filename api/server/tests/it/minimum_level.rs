//! A mesh below the minimum feature level. No controller runs here, so the level stays until a test raises it.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use meshkit_api_server::Config;
use serde_json::{Value, json};
use statemachine::{FEATURE_LEVEL, FEATURE_LEVEL_MIN, NodeId, Stamp, cluster};
use tokio::time::{Duration, Instant};

use crate::{
    regions::beside,
    world::{ADMIN, World},
};

const FORWARD: (&str, &str) = ("mesh-route", "forward");

/// Waits until every running node has applied all committed entries.
async fn settle(world: &World, nodes: impl IntoIterator<Item = u64>) {
    let deadline = Instant::now() + Duration::from_secs(20);
    for node in nodes {
        let read = world.node(node).handle.read(raft::Consistency::Linearizable, deadline);
        read.await.unwrap();
    }
}

/// Records that a node runs a release which goes up to `feature_level`.
async fn report(world: &World, node: u64, version: &str, feature_level: u32) {
    let endpoint = raft::testing::endpoint(node);
    let describe = cluster::Command::DescribeNode {
        stamp: Stamp::default(),
        cluster: world.cluster.clone(),
        node: NodeId(node),
        facts: cluster::NodeFacts {
            api: endpoint.api,
            raft: endpoint.raft,
            version: version.to_owned(),
            feature_level,
            incarnation: Default::default(),
        },
    };
    let deadline = Instant::now() + Duration::from_secs(20);
    world.leader().handle.propose_cluster(describe, deadline).await.unwrap();
    settle(world, 1..=world.nodes.len() as u64).await;
}

/// Asserts that a node refuses a read, and that the refusal names this cause and this cure.
async fn assert_refuses(world: &World, node: u64, cause: &str, cure: &str) {
    let response = world.at(node, ADMIN, "GET", "/meshkit/peers", None).await;
    let problem = response.refused(503, "unavailable");
    assert!(problem["detail"].as_str().unwrap().contains(cause), "{problem}");
    assert!(problem["hint"].as_str().unwrap().contains(cure), "{problem}");
}

async fn call(world: &World, node: u64, action: &str, id: &str, body: Option<Value>) -> Value {
    let http = &proto::methods::by_action(action).unwrap().http;
    let path = http.template.text.replace("{id}", id);
    let request = world.request(ADMIN, http.verb.as_str(), &path, body, &[FORWARD]);
    world.h1(node, None, request).await.expect(200)
}

async fn finalize_to_minimum(world: &World, node: u64) {
    let body = json!({ "to": FEATURE_LEVEL_MIN });
    call(world, node, "upgrade.finalize", "", Some(body)).await;
}

#[tokio::test]
async fn node_serves_nothing_and_is_not_ready_until_the_level_is_raised() {
    for level in [2, FEATURE_LEVEL_MIN - 1] {
        let world = World::at_level(1, Config::default(), level).await;
        report(&world, 1, "new", FEATURE_LEVEL).await;
        let before = world.leader().handle.view().position();

        let peer = json!({ "id": "p1", "endpoints": ["h:1"] });
        for (verb, path, body) in [
            ("GET", "/meshkit/status", None),
            ("GET", "/meshkit/peers:watch", None),
            ("POST", "/meshkit/peers", Some(peer)),
            ("POST", "/meshkit/session", Some(json!({}))),
        ] {
            let problem = world.call(ADMIN, verb, path, body).await.refused(503, "unavailable");
            assert_eq!(problem["retryable"], true);
            let cause = format!("is at feature level {level}, and this release needs level {FEATURE_LEVEL_MIN}");
            assert!(problem["detail"].as_str().unwrap().contains(&cause), "{problem}");
        }
        assert_eq!(world.leader().handle.view().position(), before);

        let ready = world.call(ADMIN, "GET", "/readyz", None).await;
        assert_eq!(ready.status, 503);
        assert!(String::from_utf8_lossy(&ready.body).contains("below feature level"));
        assert_eq!(world.call(ADMIN, "GET", "/livez", None).await.status, 200);

        finalize_to_minimum(&world, 1).await;
        world.register("p1").await;
        let ready = world.call(ADMIN, "GET", "/readyz", None).await;
        assert_eq!(ready.status, 200, "{:?}", ready.body);
    }
}

#[tokio::test]
async fn member_that_never_reported_the_level_is_named_and_can_be_removed() {
    for level in [2, FEATURE_LEVEL_MIN - 1] {
        let world = World::at_level(3, Config::default(), level).await;
        let (leader, lost) = (world.leader_number(), world.follower_number());
        let others = || (1..=3).filter(|node| *node != lost);
        for node in others() {
            report(&world, node, "new", FEATURE_LEVEL).await;
        }
        let silent = format!("node {lost} has not reported");
        assert_refuses(&world, leader, &silent, "mesh members remove").await;

        report(&world, lost, "old", level).await;
        for node in others() {
            assert_refuses(&world, node, &format!("node {lost} runs old"), "mesh members remove").await;
        }
        assert_eq!(
            call(&world, leader, "upgrade.status", "", None).await["possible"],
            level
        );

        call(&world, leader, "members.remove", &lost.to_string(), None).await;
        let status = call(&world, leader, "upgrade.status", "", None).await;
        assert_eq!(status["possible"], FEATURE_LEVEL);
    }
}

#[tokio::test]
async fn follower_of_the_previous_release_names_the_finalize_and_forwards_it() {
    let world = World::at_level(3, Config::default(), FEATURE_LEVEL_MIN - 1).await;
    let (leader, follower) = (world.leader_number(), world.follower_number());
    for node in 1..=3 {
        report(&world, node, "previous", FEATURE_LEVEL_MIN).await;
    }
    report(&world, follower, "new", FEATURE_LEVEL).await;

    let cause = format!("node {leader} leads and runs previous");
    let cure = format!("mesh upgrade finalize --to {FEATURE_LEVEL_MIN}");
    assert_refuses(&world, follower, &cause, &cure).await;

    finalize_to_minimum(&world, follower).await;
    settle(&world, [follower]).await;
    let peers = world.at(follower, ADMIN, "GET", "/meshkit/peers", None).await;
    peers.expect(200);
}

#[tokio::test]
async fn certificate_of_a_member_acts_for_no_caller_at_the_lowest_level() {
    let world = World::at_level(3, Config::default(), 2).await;
    let claim =
        json!({ "subject": "alice", "scope": ADMIN, "proof": "jwt", "transport": "h1", "address": "127.0.0.1:1" });
    let claim = BASE64_URL_SAFE_NO_PAD.encode(claim.to_string());
    let mut request = world.request(ADMIN, "GET", "/meshkit/upgrade", None, &[("mesh-forwarded", &claim)]);
    request.headers_mut().remove("authorization");

    let member = raft::testing::identity(world.follower_number());
    let response = world
        .h1(world.leader_number(), Some(&member.uri_of(member.node)), request)
        .await;
    response.refused(401, "unauthenticated");
}

#[tokio::test]
async fn passive_cluster_waits_for_the_active_one_which_names_it_and_can_give_it_up() {
    let active = World::at_level(1, Config::default(), FEATURE_LEVEL_MIN - 1).await;
    let (active, passive) = beside(active, 1).await;
    assert_refuses(&passive, 1, "this cluster is not active", "upgrade the active cluster").await;
    assert_refuses(&active, 1, "cluster c2 is only known", "MAINTENANCE").await;

    let current = call(&active, 1, "clusters.get", "c2", None).await;
    let etag = format!("\"{}\"", current["etag"].as_str().unwrap());
    let descriptor = json!({ "region": "eu", "owners": ["ops"], "replicationEndpoints": ["c2-1:1"], "ticket": "T-1", "state": "MAINTENANCE" });
    let given_up = active
        .with(
            ADMIN,
            "PUT",
            "/meshkit/clusters/c2",
            Some(descriptor),
            &[("if-match", &etag)],
        )
        .await;
    given_up.expect(200);
    finalize_to_minimum(&active, 1).await;
}
