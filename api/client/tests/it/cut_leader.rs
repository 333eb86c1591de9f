//! A peer that reaches a follower, but not the leader. Time is paused, and connections are in memory.

use std::{sync::Arc, time::Duration};

use api_client::peer::{ClientWire, Wire as _};
use proto::v1::{CanIResponse, HeartbeatResponse};
use tokio::time::{Instant, sleep};

use crate::{
    fake::{Fake, Reply},
    large_mesh::{DEAD, Network, client, lease},
};

const LEADER: &str = "https://node:2";

fn granted() -> Reply {
    Reply::ok(&HeartbeatResponse::default())
}

fn redirect(leader: &str) -> Reply {
    Reply::not_leader(Some(leader))
}

/// Returns, for each heartbeat that a node has got, if it asked to be forwarded.
fn forwarded(node: &Fake) -> Vec<bool> {
    let asked = node.asked();
    let heartbeats = asked.iter().filter(|request| request.method == "Heartbeat");
    heartbeats
        .map(|request| {
            request
                .metadata
                .get("mesh-route")
                .is_some_and(|route| route == "forward")
        })
        .collect()
}

#[tokio::test(start_paused = true)]
async fn follower_forwards_until_a_probe_reaches_the_silent_leader() {
    let network = Arc::new(Network::default());
    let [follower, leader] = &network.nodes;
    for _ in 0..3 {
        follower.says("Heartbeat", [redirect(LEADER), granted()]);
    }
    follower.says("Heartbeat", [redirect(LEADER)]);
    leader.says("Heartbeat", [granted()]);
    leader.says("CanI", [Reply::ok(&CanIResponse::default())]);
    let wire = ClientWire::new(client(&network, &[2, 1]));

    // Only the first heartbeat waits for the leader.
    leader.pause(true);
    wire.heartbeat(Default::default()).await.unwrap();
    let began = Instant::now();
    wire.heartbeat(Default::default()).await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert_eq!(forwarded(follower), [false, true, false, true]);

    // The third starts the next probe.
    leader.pause(false);
    for _ in 0..3 {
        sleep(Duration::from_secs(3)).await;
        wire.heartbeat(Default::default()).await.unwrap();
    }
    assert_eq!(forwarded(follower)[4..], [false, true, false]);
    assert_eq!(forwarded(leader), [false, false]);
}

#[tokio::test(start_paused = true)]
async fn peer_goes_straight_to_a_new_leader_although_the_old_one_stays_silent() {
    let network = Arc::new(Network::default());
    let [follower, successor] = &network.nodes;
    let replies = [redirect(DEAD), redirect(DEAD), granted(), redirect(LEADER)];
    follower.says("Heartbeat", replies);
    successor.says("Heartbeat", [granted()]);

    let wire = ClientWire::new(client(&network, &[1]));
    for _ in 0..3 {
        wire.heartbeat(Default::default()).await.unwrap();
    }
    assert_eq!(forwarded(follower), [false, false, true, false]);
    assert_eq!(forwarded(successor), [false, false]);
}

#[tokio::test(start_paused = true)]
async fn peer_of_a_large_mesh_waits_one_spread_for_an_election_before_it_asks_to_be_forwarded() {
    let network = Arc::new(Network::default());
    let follower = &network.nodes[0];
    follower.says("Heartbeat", [lease(60, 2_500), redirect(DEAD)]);
    let wire = ClientWire::new(client(&network, &[1]));
    wire.heartbeat(Default::default()).await.unwrap();

    let heartbeat = tokio::spawn(wire.heartbeat(Default::default()));
    sleep(Duration::from_millis(2_400)).await;
    assert!(!forwarded(follower).contains(&true));

    heartbeat.await.unwrap().unwrap_err();
    assert!(forwarded(follower).contains(&true));
}
