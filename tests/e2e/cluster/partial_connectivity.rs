//! Partial connectivity between voters. A connected majority always elects a leader. A leader without a quorum steps
//! down and reports it.

use std::fs;

use harness::{
    Mesh, Network, Options, SOON,
    api::{
        clients::{caller, client},
        nodes::{leader, status_of},
        records::{register, unique},
        wire::Wire,
    },
    wait_for, wait_until,
};

/// Waits until one of these nodes reports that it is the leader.
fn led_by_one_of(mesh: &Mesh, nodes: &[u64]) -> u64 {
    let sdk = client(mesh, "read");
    let leads = |node: u64| {
        let status = status_of(mesh, &sdk, node);
        status.is_some_and(|status| status.quorum && status.leader.is_some_and(|leader| leader.id == node))
    };
    wait_for(SOON, "a leader among those", || {
        nodes.iter().copied().find(|node| leads(*node))
    })
    .unwrap()
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn connected_majority_elects_a_leader_while_the_old_one_reaches_only_one_of_it() {
    let name =
        "cluster::partial_connectivity::connected_majority_elects_a_leader_while_the_old_one_reaches_only_one_of_it";
    let Some(network) = Network::enter(name, 5).unwrap() else {
        return;
    };
    let mut mesh = Mesh::start_in_network(network, Options::default()).unwrap();
    register(&mesh, &unique("before"));
    let old = leader(&mesh);
    let others: Vec<u64> = mesh.ids().into_iter().filter(|node| *node != old).collect();
    let [near, far, farther, dead] = others[..] else {
        panic!("{others:?}")
    };
    mesh.kill(dead).unwrap();
    for other in [far, farther] {
        mesh.network().unwrap().partition_pair(old, other).unwrap();
    }
    led_by_one_of(&mesh, &[near, far, farther]);
    register(&mesh, &unique("meanwhile"));

    // The old leader has stepped down. Once isolated, it reports that in its status, its readiness and its log.
    mesh.network().unwrap().partition_pair(old, near).unwrap();
    let sdk = client(&mesh, "read");
    wait_until(SOON, "the old leader to be on its own", || {
        status_of(&mesh, &sdk, old).is_some_and(|status| status.unhealthy_reason.contains("reaches no other"))
    })
    .unwrap();
    let why = format!("a quorum needs 3 of the 5 voters, and node {old} reaches no other");
    let shown = mesh.mesh_at(old, ["status", "--consistency", "local"]).unwrap();
    let said = shown.expect_code(1).unwrap().stderr;
    assert!(said.contains(&why) && said.contains("stepped down as leader"), "{said}");
    let ready = caller(&mesh, old, Wire::H2, "observe").get("/readyz");
    assert!(ready.status == 503 && ready.text.contains(&why), "{ready:?}");
    let log = fs::read_to_string(&mesh.node(old).unwrap().log).unwrap();
    assert!(log.contains("this node steps down as leader"), "{log}");

    for other in [near, far, farther] {
        mesh.network().unwrap().reconnect_pair(old, other).unwrap();
    }
    wait_until(SOON, "the old leader to follow", || {
        status_of(&mesh, &sdk, old).is_some_and(|status| status.quorum && status.unhealthy_reason.is_empty())
    })
    .unwrap();
    mesh.stop().unwrap();
}
