//! A peer's stream of heartbeats. Time is paused, and connections are in memory.

use std::{sync::Arc, time::Duration};

use api_client::peer::{ClientWire, Wire as _};
use proto::v1::{HeartbeatRequest, HeartbeatResponse, WatchMessage, watch_message};

use crate::{
    fake::{Fake, Reply},
    large_mesh::{Network, client},
};

const SINGLE: &str = "Heartbeat";
const OPEN: &str = "StreamHeartbeats";
const LATER: &str = crate::fake::LATER_HEARTBEAT;

/// A response that its revision identifies.
fn response(view_revision: u64) -> HeartbeatResponse {
    HeartbeatResponse {
        view_revision,
        ..HeartbeatResponse::default()
    }
}

fn numbered(number: u64) -> Reply {
    Reply::ok(&response(number))
}

fn with_offer(reply: Reply) -> Reply {
    reply.with_headers(vec![("mesh-stream", "true".to_owned())])
}

fn offer() -> Reply {
    with_offer(numbered(0))
}

/// Sends so many heartbeats, and returns the numbers of their responses.
async fn beat(network: &Arc<Network>, count: usize) -> Vec<u64> {
    let (wire, mut numbers) = (ClientWire::new(client(network, &[1])), Vec::new());
    for _ in 0..count {
        numbers.push(wire.heartbeat(HeartbeatRequest::default()).await.unwrap().view_revision);
    }
    numbers
}

fn asked(node: &Fake) -> Vec<&'static str> {
    node.asked().iter().map(|request| request.method).collect()
}

#[tokio::test(start_paused = true)]
async fn stream_is_opened_only_after_an_offer_and_again_after_its_end() {
    let network = Arc::new(Network::default());
    let node = &network.nodes[0];
    node.says(SINGLE, [numbered(9), offer()]);
    node.says(OPEN, [with_offer(numbered(1)), numbered(3)]);
    node.says(LATER, [numbered(2), Reply::unavailable("ends"), numbered(4)]);
    assert_eq!(beat(&network, 6).await, [9, 0, 1, 2, 3, 4]);
    assert_eq!(asked(node), [SINGLE, SINGLE, OPEN, LATER, LATER, OPEN, LATER]);
    assert!(!node.asked()[2].metadata.contains_key("grpc-timeout"));
}

#[tokio::test(start_paused = true)]
async fn offer_that_came_with_a_watch_spares_the_single_call() {
    let network = Arc::new(Network::default());
    let node = &network.nodes[0];
    let begun = WatchMessage {
        message: Some(watch_message::Message::Begun(Default::default())),
        ..WatchMessage::default()
    };
    node.says("WatchShards", [with_offer(Reply::silent_watch(&begun))]);
    node.says(OPEN, [numbered(1)]);
    let wire = ClientWire::new(client(&network, &[1]));
    let mut events = wire.follow(Default::default(), Default::default());
    events.recv().await.unwrap();
    wire.heartbeat(HeartbeatRequest::default()).await.unwrap();
    assert_eq!(asked(node), ["WatchShards", OPEN]);
}

#[tokio::test(start_paused = true)]
async fn offer_of_one_node_is_not_used_at_another() {
    let network = Arc::new(Network::default());
    let [old, new] = &network.nodes;
    old.says(SINGLE, [offer()]);
    old.says(OPEN, [Reply::not_leader(Some("https://node:2"))]);
    new.says(SINGLE, [numbered(5)]);
    assert_eq!(beat(&network, 3).await, [0, 5, 5]);
    assert_eq!(asked(new), [SINGLE, SINGLE]);
}

#[tokio::test(start_paused = true)]
async fn late_response_is_not_taken_for_that_of_a_later_heartbeat() {
    let network = Arc::new(Network::default());
    let node = &network.nodes[0];
    node.says(SINGLE, [offer(), numbered(3)]);
    node.says(OPEN, [numbered(1)]);
    node.says(
        LATER,
        [Reply::Late(Duration::from_millis(1_200), Box::new(numbered(2)))],
    );
    assert_eq!(beat(&network, 4).await, [0, 1, 3, 3]);
}
