//! Peers that reach both followers, but not the leader. They use a follower for as long as they must, and no longer.

use std::{
    thread,
    time::{Duration, Instant},
};

use harness::{
    Mesh, Network, SOON,
    api::{metrics::forwarded_requests, nodes::leader},
    presets::stable_leader,
    wait_until,
};

use super::{
    PYTHON, RUST,
    agents::Service,
    instances::{Instance, history, wait_for_exit_report},
    serving::{LEASE, Serving},
};

/// A peer sends at least two heartbeats in this time.
const TWO_HEARTBEATS: Duration = Duration::from_secs(4);

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn peers_go_through_a_follower_while_the_leader_drops_their_packets() {
    let name = "services::cut_leader::peers_go_through_a_follower_while_the_leader_drops_their_packets";
    if let Some(network) = Network::enter(name, 3).unwrap() {
        serve_through_cut(network, Network::drop_clients, Network::end_dropping_clients);
    }
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn peers_go_through_a_follower_while_the_leader_refuses_their_connections() {
    let name = "services::cut_leader::peers_go_through_a_follower_while_the_leader_refuses_their_connections";
    if let Some(network) = Network::enter(name, 3).unwrap() {
        serve_through_cut(network, Network::refuse_clients, Network::end_refusing_clients);
    }
}

#[test]
fn peers_do_not_stay_on_followers_after_an_election() {
    let mut mesh = Mesh::start(harness::Options::default()).unwrap();
    let serving = Serving::start(&mesh);
    let old = leader(&mesh);
    mesh.kill(old).unwrap();

    assert_ne!(leader(&mesh), old);
    wait_until_direct(&mesh, &others(&mesh, old));
    serving.assert_unharmed();
}

type Change = fn(&Network, u64) -> Result<(), harness::Error>;

fn serve_through_cut(network: Network, cut: Change, mend: Change) {
    let mesh = Mesh::start_in_network(network.clone(), stable_leader()).unwrap();
    let cut_node = leader(&mesh);
    let followers = others(&mesh, cut_node);
    let reached_node = followers[0];
    let sdks: &[_] = if cfg!(missing = "sdk") {
        &[RUST]
    } else {
        &[RUST, PYTHON]
    };
    let services = Vec::from_iter(sdks.iter().map(|sdk| Service::create(&mesh, sdk, "--shards 1")));
    let start = |name| Vec::from_iter(services.iter().map(|service| Instance::start(service, name)));
    let mut owners = start("a");
    owners.iter_mut().for_each(Instance::wait_until_serving);

    let forwarded_before = count_forwarded(&mesh, &followers);
    cut(&network, cut_node).unwrap();
    assert_all_serve_for(&mut owners, LEASE + TWO_HEARTBEATS);
    assert!(count_forwarded(&mesh, &followers) > forwarded_before);

    // A join, both acknowledgements of a move, and a leave.
    let mut successors = start("b");
    for (owner, successor) in owners.iter_mut().zip(&mut successors) {
        let get_peer = ["peers", "get", &successor.name, "-o", "json"];
        let is_alive = || mesh.mesh_at(reached_node, get_peer).unwrap().stdout.contains("ALIVE");
        wait_until(SOON, "a live successor", is_alive).unwrap();
        owner.stop();
        let records = history(&mesh, reached_node, &owner.name);
        assert!(records.contains("peers.leave"), "{records}\n{}", owner.log());
        successor.wait_until_serving();
    }
    let trail = mesh.mesh_at(
        reached_node,
        ["audit", "list", "--action", "shards.acknowledge", "-o", "name"],
    );
    assert_eq!(trail.unwrap().ok().unwrap().stdout.lines().count(), 2 * sdks.len());

    // An exit report.
    let mut survivors = start("c");
    for (successor, survivor) in successors.iter_mut().zip(&mut survivors) {
        successor.kill();
        wait_for_exit_report(&mesh, reached_node, &successor.name);
        survivor.wait_until_serving();
    }

    mend(&network, cut_node).unwrap();
    wait_until_direct(&mesh, &followers);
    assert_all_serve_for(&mut survivors, TWO_HEARTBEATS);
    assert_eq!(leader(&mesh), cut_node);
}

fn assert_all_serve_for(instances: &mut [Instance], time: Duration) {
    let began = Instant::now();
    while began.elapsed() < time {
        for instance in &mut *instances {
            let age = began.elapsed();
            assert!(
                instance.serves(),
                "{} fails after {age:?}:\n{}",
                instance.name,
                instance.log()
            );
        }
        thread::sleep(Duration::from_millis(100));
    }
}

fn others(mesh: &Mesh, node: u64) -> Vec<u64> {
    mesh.ids().into_iter().filter(|other| *other != node).collect()
}

fn count_forwarded(mesh: &Mesh, nodes: &[u64]) -> u64 {
    nodes.iter().map(|node| forwarded_requests(mesh, *node)).sum()
}

/// Waits until these nodes forward none of the peers' heartbeats.
fn wait_until_direct(mesh: &Mesh, nodes: &[u64]) {
    let is_direct = || {
        let before = count_forwarded(mesh, nodes);
        thread::sleep(TWO_HEARTBEATS);
        count_forwarded(mesh, nodes) == before
    };
    wait_until(SOON, "heartbeats that go straight to the leader", is_direct).unwrap();
}
