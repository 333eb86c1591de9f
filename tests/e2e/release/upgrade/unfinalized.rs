//! A mesh that runs the latest release, but was never finalized, has a lower feature level than today's nodes serve.
//! Its older nodes serve until one of today's leads, and raises the level.

use std::fs;

use harness::{
    Mesh, Programs, SOON,
    api::{
        audit::verify_audit,
        clients::caller,
        nodes::{agreed, follower, leader},
        wire::Wire,
    },
    free_addresses,
    operator::{
        members::{caught_up, invite, promote},
        restarts::stop_node,
    },
    presets::stable_leader,
    wait_for, wait_until,
};
use serde_json::json;

use super::versions::{NEW, NEW_LEVEL, OLD, TODAY, released_mesh_verifies_the_trail, replaced, run, upgrade};
use crate::release::{
    FIRST, FOURTH, Release, level_is_raised_only_as_needed,
    one_node::{equals, released_with},
};

#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn mesh_that_was_never_finalized_raises_its_level_during_the_upgrade() {
    let mut mesh = three_released_nodes_on(FOURTH);
    let (leads, first) = (leader(&mesh), follower(&mesh));
    restart_with_todays_program(&mut mesh, first);
    refuses_while_the_others_serve(&mesh, first);

    let second = mesh.ids().into_iter().find(|node| ![leads, first].contains(node));
    for node in [second.unwrap(), leads] {
        restart_with_todays_program(&mut mesh, node);
    }
    for node in mesh.ids() {
        mesh.wait_ready(node, SOON).unwrap();
    }
    run(&mesh, [NEW; 3]);
    level_is_raised_only_as_needed(FOURTH, |line| mesh.mesh(line.split(' ')));
    equals(FOURTH, &mesh, "killed.backup");
    mesh.mesh(["peers", "get", "meanwhile"]).ok().unwrap();
    released_mesh_verifies_the_trail(&mesh);

    // The raise does not lock the release out. Only finalizing does.
    let back = follower(&mesh);
    replaced(&mut mesh, back, Programs::RELEASED_NODE);
    agreed(&mesh);
    replaced(&mut mesh, back, TODAY);
    run(&mesh, [NEW; 3]);

    mesh.mesh(["upgrade", "finalize", "--yes"]).ok().unwrap();
    assert_eq!(upgrade(&mesh)["featureLevel"], NEW_LEVEL);
    agreed(&mesh);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn member_that_never_reports_is_named_and_its_removal_ends_the_wait() {
    let mut mesh = three_released_nodes_on(FIRST);
    let [api, raft] = free_addresses().unwrap();
    let add = ["members", "add", "4", "--api", &api, "--raft", &raft];
    mesh.run_as(Programs::RELEASED_MESH, "admin", add).ok().unwrap();

    mesh.kill_all().unwrap();
    for node in [1, 2, 3] {
        mesh.restart(node).unwrap();
    }

    // The followers can report their release at the lowest level too.
    let upgraded = || {
        let status = mesh.mesh(["upgrade", "status", "-o", "json"]).json().ok()?;
        let nodes = status["nodes"].as_array()?.iter();
        (nodes.filter(|node| node["version"] == NEW).count() == 3).then_some(status)
    };
    let status = wait_for(SOON, "the reports", upgraded).unwrap();
    assert_eq!(status["featureLevel"], FIRST.level);

    let cause = "node 4 has not reported its version yet";
    let refused = mesh.mesh(["peers", "list", "--request-timeout", "2s"]);
    assert!(refused.stderr.contains(cause), "{refused:?}");
    assert!(refused.stderr.contains("mesh members remove"), "{refused:?}");
    let is_logged = || fs::read_to_string(&mesh.node(1).unwrap().log).unwrap().contains(cause);
    wait_until(SOON, "the warning", is_logged).unwrap();

    let remove = ["members", "remove", "4", "--yes", "--reason", "lost"];
    mesh.mesh(remove).ok().unwrap();
    for node in [1, 2, 3] {
        mesh.wait_ready(node, SOON).unwrap();
    }
    level_is_raised_only_as_needed(FIRST, |line| mesh.mesh(line.split(' ')));
    agreed(&mesh);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

fn three_released_nodes_on(release: Release) -> Mesh {
    Programs::find().unwrap().check_released().unwrap();
    let mut mesh = released_with(release, "killed", stable_leader().environment);

    // A recovery gives the node its new addresses, at which the other two can reach it.
    let config = mesh.node(1).unwrap().config.to_str().unwrap();
    let recover = ["recover", "--force-single", "--config", config, "--confirm", "main"];
    mesh.run_as(Programs::RELEASED_NODE, "admin", recover).ok().unwrap();
    mesh.restart_as(1, Programs::RELEASED_NODE).unwrap();
    mesh.wait_ready(1, SOON).unwrap();

    for node in [2, 3] {
        mesh.new_node(node).unwrap();
        let token = invite(&mesh, node);
        mesh.join_as(node, &token, Programs::RELEASED_NODE).unwrap();
        caught_up(&mut mesh, node);
        promote(&mesh, node);
    }
    run(&mesh, [OLD; 3]);
    assert_eq!(upgrade(&mesh)["featureLevel"], release.level);
    mesh
}

/// Does not wait until the node is ready, because that takes the raise.
fn restart_with_todays_program(mesh: &mut Mesh, node: u64) {
    stop_node(mesh, node);
    mesh.restart(node).unwrap();

    let reported = || {
        let status = mesh.mesh(["upgrade", "status", "-o", "json"]).json().ok()?;
        let mut nodes = status["nodes"].as_array()?.iter();
        nodes.find(|one| one["node"] == node && one["version"] == NEW).map(drop)
    };
    wait_for(SOON, "the node's new version", reported).unwrap();
}

fn refuses_while_the_others_serve(mesh: &Mesh, node: u64) {
    let at_node = caller(mesh, node, Wire::H2, "read");
    let reply = wait_for(SOON, "a response", || at_node.try_call("ListPeers", json!({})).ok());
    let refused = reply.unwrap().refused("unavailable");
    let cause = format!("the mesh is at feature level {}", FOURTH.level);
    assert!(refused.str("detail").contains(&cause), "{refused:?}");

    let register = ["peers", "register", "meanwhile", "--endpoint", "10.0.0.1:8443"];
    mesh.run_as(Programs::RELEASED_MESH, "admin", register).ok().unwrap();
    assert_eq!(upgrade(mesh)["featureLevel"], FOURTH.level);
}
