//! Tests when the followers begin to replace their leader.

use std::time::Duration;

use meshkit_raft::testing::{Network, endpoint};
use meshkit_raft::{Config, Handle, Threads};
use tokio::time::{Instant, sleep};

use crate::world::{World, register, until};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);
const LEASE: Duration = Duration::from_secs(4);
/// The least delay of a campaign. It is close to the greatest, so that a halved delay cannot pass for a whole one.
const DELAY_MIN: Duration = Duration::from_secs(3);

async fn start() -> (World, Handle) {
    let config = Config {
        heartbeat_interval: HEARTBEAT_INTERVAL,
        election_timeout_min: DELAY_MIN,
        election_timeout_max: LEASE,
        threads: Threads::Inline,
        ..Config::default()
    };
    let world = World::start_on(Network::with_wires(), 3, config).await;
    world.propose(register(1)).await;
    let leader = world.leader().await;
    (world, leader)
}

/// Returns the time until a follower has entered a later term.
async fn time_to_election(followers: &[Handle]) -> Duration {
    let (began, term) = (Instant::now(), followers[0].status().term);
    let has_begun = || followers.iter().any(|follower| follower.status().term > term);
    until("an election", has_begun).await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn leader_whose_process_has_ended_is_replaced_after_its_lease_and_half_the_delay() {
    let (mut world, leader) = start().await;
    let followers = world.followers(&leader);
    world.stop(leader.node().0).await;

    let took = time_to_election(&followers).await + HEARTBEAT_INTERVAL;
    assert!((LEASE + DELAY_MIN / 2..LEASE + DELAY_MIN).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn silent_leader_gets_the_whole_delay() {
    let (world, leader) = start().await;
    let followers = world.followers(&leader);
    for follower in &followers {
        world.network.partition(leader.node().0, follower.node().0);
    }

    let took = time_to_election(&followers).await + HEARTBEAT_INTERVAL;
    assert!(took >= LEASE + DELAY_MIN, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn leader_that_only_refuses_connections_stays() {
    let (world, leader) = start().await;
    let term = leader.status().term;
    world.network.cut(&endpoint(leader.node().0).raft);

    sleep(LEASE * 5).await;
    world.propose(register(2)).await;
    assert!(world.nodes.values().all(|node| node.status().term == term));
}
