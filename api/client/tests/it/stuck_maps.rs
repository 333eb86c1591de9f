//! Routers whose nodes fail them. Time is paused, and connections are in memory.

use std::{sync::Arc, time::Duration};

use api_client::{
    Client, Router, ShardMap,
    peer::{ClientWire, Wire as _},
};
use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use prost::Message as _;
use proto::v1::{HeartbeatRequest, HeartbeatResponse, NodeEndpoints, WatchMessage, watch_message};
use tokio::time::sleep;

use crate::{
    fake::Reply,
    large_mesh::{Network, client},
};

const SECOND: Duration = Duration::from_secs(1);

fn message(message: watch_message::Message) -> WatchMessage {
    WatchMessage {
        message: Some(message),
        ..WatchMessage::default()
    }
}

fn empty_map() -> Reply {
    let snapshot = watch_message::Snapshot {
        last: true,
        ..Default::default()
    };
    Reply::silent_watch(&message(watch_message::Message::Snapshot(snapshot)))
}

async fn start_router(client: &Client) -> Router {
    Router::from_map(ShardMap::start(client, Default::default()).await, "orders")
}

/// Sends a heartbeat every second, for this many seconds.
async fn beat(wire: &ClientWire, seconds: u32) {
    for _ in 0..seconds {
        let (_, ()) = tokio::join!(wire.heartbeat(Default::default()), sleep(SECOND));
    }
}

#[tokio::test(start_paused = true)]
async fn router_leaves_its_only_endpoint_if_that_node_begins_each_watch_and_confirms_none() {
    let network = Arc::new(Network::default());
    let list = NodeEndpoints {
        voters: vec!["https://node:1".into(), "https://node:2".into()],
        ..NodeEndpoints::default()
    };
    let headers = vec![("mesh-nodes-bin", BASE64_STANDARD_NO_PAD.encode(list.encode_to_vec()))];
    let begun = message(watch_message::Message::Begun(Default::default()));
    network.nodes[0].says("WatchShards", [Reply::watch(&[begun]).with_headers(headers)]);
    network.nodes[1].says("WatchShards", [empty_map()]);

    let router = start_router(&client(&network, &[1])).await;
    router.map().wait(2 * SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn router_watches_the_leader_that_only_a_redirect_of_its_peer_has_named() {
    let network = Arc::new(Network::default());
    let [removed, leader] = &network.nodes;
    removed.says("Heartbeat", [Reply::not_leader(Some("https://node:2"))]);
    removed.says("WatchShards", [Reply::unavailable("unavailable")]);
    leader.says("Heartbeat", [Reply::ok(&HeartbeatResponse::default())]);
    leader.says("WatchShards", [empty_map()]);

    let client = client(&network, &[1]);
    let router = start_router(&client).await;
    beat(&ClientWire::new(client), 1).await;
    router.map().wait(2 * SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn router_is_stuck_only_after_ten_seconds_in_which_heartbeats_were_answered() {
    let network = Arc::new(Network::default());
    let node = &network.nodes[0];
    let away = Reply::unavailable("unavailable");
    node.says("WatchShards", [away.clone()])
        .says("Heartbeat", [away.clone()]);
    let client = client(&network, &[1]);
    let router = start_router(&client).await;
    let wire = ClientWire::new(client);

    beat(&wire, 30).await;
    assert_eq!(router.stuck(), None);

    node.says("Heartbeat", [Reply::ok(&HeartbeatResponse::default())]);
    beat(&wire, 9).await;
    assert_eq!(router.stuck(), None);

    beat(&wire, 4).await;
    let reported = node.requests::<HeartbeatRequest>("Heartbeat").pop().unwrap().stuck_map;
    assert!(
        reported.starts_with("cannot watch the shards: unavailable"),
        "{reported}"
    );
    assert!(router.stuck().is_some());

    node.says("Heartbeat", [away]);
    beat(&wire, 6).await;
    assert_eq!(router.stuck(), None);
}
