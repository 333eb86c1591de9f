//! Peers that have seen a history that the cluster lacks, or claim so.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use statemachine::{ObservePeers, record::Health};

use super::{Caller, JOIN, create, orders, process};
use crate::{shards::propose, world::World};

/// The offsets of a mark's parts.
const ORIGIN: usize = 0;
const EPOCH: usize = 8;
const TIMELINE: usize = 16;
const REVISION: usize = 24;
const CHAIN: usize = 32;

/// Returns the live peers `a` and `b` of `orders`, and `c` of `payments`.
async fn peers(world: &World) -> [Caller<'_>; 3] {
    let pod = orders(world).await;
    create(world, "payments", "payments", "EXCLUSIVE").await;
    let peers = [
        pod.join("orders", "a", 1).await,
        pod.join("orders", "b", 2).await,
        Caller::service(world, "payments").join("payments", "c", 3).await,
    ];
    let seen = ["a", "b", "c"].map(|id| (id.parse().unwrap(), Health::Unknown, Health::Alive));
    propose(world, ObservePeers { seen: seen.into() }.into()).await;
    peers
}

async fn beat(peer: &Caller<'_>, id: &str, body: Value) -> Value {
    let path = format!("/meshkit/peers/{id}:heartbeat");
    peer.post(&path, body).await.expect(200)
}

/// Returns the current mark, with the parts at these offsets raised.
async fn mark(peer: &Caller<'_>, raised: &[usize]) -> String {
    let response = beat(peer, "a", json!({})).await;
    let mut mark = BASE64_STANDARD
        .decode(response["historyMark"].as_str().unwrap())
        .unwrap();
    raised.iter().for_each(|offset| mark[offset + 3] ^= 1);
    BASE64_STANDARD.encode(mark)
}

async fn assert_only_orders_is_blocked(world: &World, [a, b, c]: &[Caller<'_>; 3]) {
    for (peer, id, lease) in [(a, "a", "0s"), (b, "b", "0s"), (c, "c", "10s")] {
        let response = beat(peer, id, json!({})).await;
        assert_eq!(response["lease"], lease, "{id}");
        let has_mark = response["historyMark"].as_str().is_some_and(|mark| !mark.is_empty());
        assert_eq!(has_mark, id == "c");
    }
    let status = Caller::admin(world).get("/meshkit/status").await.json();
    let findings = status["findings"].as_array().unwrap();
    let finding = findings.iter().find(|one| one["name"] == "ROLLED_BACK").unwrap();
    assert!(finding["detail"].as_str().unwrap().ends_with("of service orders"));
}

#[tokio::test]
async fn peer_that_is_ahead_blocks_the_leases_of_its_own_service_only() {
    for raised in [None, Some(EPOCH), Some(REVISION), Some(CHAIN)] {
        let world = World::one().await;
        let peers = peers(&world).await;
        let body = match raised {
            Some(offset) => json!({ "historyMark": mark(&peers[0], &[offset]).await }),
            None => json!({ "seenRevision": 1_000 }),
        };
        assert_eq!(beat(&peers[0], "a", body).await["lease"], "0s");
        assert_only_orders_is_blocked(&world, &peers).await;
    }
}

#[tokio::test]
async fn joiner_that_is_ahead_blocks_its_own_service_even_under_the_name_of_another() {
    let world = World::one().await;
    let peers = peers(&world).await;
    let mut join = process("c", 4);
    join["historyMark"] = mark(&peers[0], &[CHAIN]).await.into();
    let joined = Caller::service(&world, "orders").post(JOIN, join).await;
    joined.refused(409, "already_exists");
    assert_only_orders_is_blocked(&world, &peers).await;
}

#[tokio::test]
async fn mark_of_this_history_or_another_mesh_or_timeline_blocks_nothing() {
    let world = World::one().await;
    let [a, ..] = peers(&world).await;
    let mut marks = vec![BASE64_STANDARD.encode([7; 41])];
    for raised in [&[][..], &[ORIGIN, EPOCH], &[TIMELINE, REVISION]] {
        marks.push(mark(&a, raised).await);
    }
    world.register("later").await;
    for mark in marks {
        assert_eq!(beat(&a, "a", json!({ "historyMark": mark })).await["lease"], "10s");
    }
}
