//! The rights and the end of a peer secret.

use std::time::Duration;

use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use super::{Caller, orders};
use crate::{presence::beat, regions, world::World};

const CAN_I: &str = "/meshkit/auth/can-i?what=peers.heartbeat";

#[tokio::test]
async fn secret_acts_only_as_its_peer_and_no_other_credential_does() {
    let world = World::one().await;
    let pod = orders(&world).await;
    let peer = pod.join("orders", "a", 1).await;
    pod.join("orders", "b", 1).await;
    let identity = peer.get(CAN_I).await.expect(200);
    assert_eq!(identity["principal"], "spiffe://m1/peer/a");
    assert_eq!(identity["scopes"], json!(["mesh.peer"]));
    peer.peer("a:heartbeat").await.expect(200);
    let by_token = Caller::new(&world, world.token_of("spiffe://m1/peer/a", "mesh.peer"));
    for answer in [
        peer.peer("b:heartbeat").await,
        peer.peer("b:leave").await,
        peer.post("/meshkit/session", json!({})).await,
        peer.post(super::JOIN, super::process("c", 1)).await,
        pod.peer("a:heartbeat").await,
        beat(&world, "a", json!({})).await,
        by_token.peer("a:leave").await,
        by_token.post("/meshkit/shards/orders/0:acknowledge", json!({})).await,
    ] {
        answer.refused(403, "scope_missing");
    }
    for token in [
        peer.token.replace("mkp_a", "mkp_b"),
        format!("{}A", peer.token),
        "mkp_".to_owned(),
    ] {
        let problem = Caller::new(&world, token)
            .get(CAN_I)
            .await
            .refused(401, "unauthenticated");
        assert!(!problem.to_string().contains("mkp_"), "{problem}");
    }
}

#[tokio::test]
async fn leaving_deregistration_and_revocation_end_the_secret_and_its_watch() {
    let world = World::one().await;
    let (pod, admin) = (orders(&world).await, Caller::admin(&world));
    let revoke = async |subject| {
        admin
            .post("/meshkit/credentials:revoke", json!({ "subject": subject }))
            .await
    };
    for id in ["left", "removed", "revoked", "shared"] {
        let peer = pod.join("orders", id, 1).await;
        let (mut events, _) = peer
            .watch(&format!("/meshkit/shards:watch?peer={id}&progressInterval=0.1s"))
            .await;
        let ended = match id {
            "left" => peer.peer("left:leave").await,
            "removed" => admin.send("DELETE", "/meshkit/peers/removed", None).await,
            "revoked" => revoke("spiffe://m1/peer/revoked").await,
            _ => revoke("spiffe://m1/service/orders").await,
        };
        ended.expect(200);
        peer.get(CAN_I).await.refused(401, "unauthenticated");
        assert_eq!(events.next_non_progress().await.data["code"], "unauthenticated", "{id}");
    }
}

#[tokio::test]
async fn requests_in_flight_during_a_takeover_are_refused() {
    let world = World::one().await;
    let pod = orders(&world).await;
    let old = pod.join("orders", "a", 1).await;
    let within = Duration::from_secs(30);
    let mut in_flight = Vec::new();
    for path in ["peers/a:heartbeat", "peers/a:leave", "shards/orders/0:acknowledge"] {
        let mut stream = world.connect(1, None).await;
        let head = format!(
            "POST /meshkit/{path} HTTP/1.1\r\nhost: api\r\nauthorization: Bearer {}\r\nmesh-timeout: 60s\r\n\
             content-type: application/json\r\ncontent-length: 2\r\nexpect: 100-continue\r\n\r\n",
            old.token
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        // The node asks for the body only after it has accepted the secret.
        let mut interim = [0; 25];
        timeout(within, stream.read_exact(&mut interim)).await.unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&interim), "HTTP/1.1 100 Continue\r\n\r\n");
        in_flight.push((path, stream));
    }
    old.peer("a:leave").await.expect(200);
    let new = pod.join("orders", "a", 2).await;
    for (path, mut stream) in in_flight {
        stream.write_all(b"{}").await.unwrap();
        let mut status = [0; 12];
        timeout(within, stream.read_exact(&mut status)).await.unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 401", "{path}");
    }
    new.peer("a:heartbeat").await.expect(200);
}

#[tokio::test]
async fn lagging_passive_cluster_never_declares_a_secret_invalid() {
    let (active, passive) = regions::pair(1, 1).await;
    let secret = orders(&active).await.join("orders", "a", 1).await.token;
    let peer = Caller::new(&passive, secret).with("mesh-route", "forward");
    let problem = peer.peer("a:heartbeat").await.refused(503, "not_active");
    assert!(!problem.to_string().contains("c1-1"), "{problem}");
    regions::replicate(&active, &passive).await;
    peer.peer("a:heartbeat").await.expect(200);
}

#[tokio::test]
async fn partitioned_follower_and_empty_cluster_return_a_retryable_error() {
    let world = World::with_partitions().await;
    let pod = orders(&world).await;
    let follower = world.follower_number();
    (1..=3).for_each(|node| world.network.partition(follower, node));
    let mut peer = pod.join("orders", "a", 1).await;
    peer.node = follower;
    let empty = world.second_region(1).await;
    for caller in [Caller::new(&empty, peer.token.clone()), peer] {
        let problem = caller.get(CAN_I).await.json();
        assert_eq!(problem["retryable"], true, "{problem}");
    }
}
