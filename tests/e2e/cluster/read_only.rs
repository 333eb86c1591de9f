//! Read-only nodes: their role is permanent, they serve reads and watches, and no quorum depends on them.

use std::fs;

use harness::{
    Mesh, Options, SOON,
    api::{
        audit::verify_audit,
        clients::{caller, client, tls},
        credentials::peer_token,
        history::History,
        metrics::has_metric,
        nodes::{admin, agreed, leader, status_of},
        purging::{log_index, write_until_purged},
        records::{register, registration},
        watchers::{Form, Watcher},
        wire::{Caller, Wire},
    },
    free_addresses,
    operator::members::{caught_up, invite, shrink},
    presets::short_logs,
    wait_for,
};
use proto::v1::Status;
use serde_json::json;

fn one_voter() -> Options {
    Options {
        nodes: 1,
        ..Options::default()
    }
}

/// Waits until a node's own status passes a test, and returns it.
fn status_when(mesh: &Mesh, node: u64, what: &str, test: impl Fn(&Status) -> bool) -> Status {
    let client = client(mesh, "read");
    wait_for(SOON, what, || status_of(mesh, &client, node).filter(&test)).unwrap()
}

/// Checks that every node knows the role of node 4, and that the leader refuses to change it.
fn assert_read_only(mesh: &Mesh) {
    for node in mesh.ids() {
        let has_role = |status: &Status| {
            status
                .nodes
                .iter()
                .any(|one| one.id == 4 && one.read_only && !one.voter)
        };
        assert_eq!(status_when(mesh, node, "the role", has_role).voters_needed, 2);
    }
    let own = mesh.node(4).unwrap();
    for (rpc, request) in [
        ("PromoteMember", json!({ "id": 4 })),
        ("TransferLeadership", json!({ "to": 4 })),
        ("AddMember", json!({ "id": 4, "api": own.address(), "raft": own.raft })),
    ] {
        admin(mesh).call(rpc, request).refused("node_read_only");
    }
}

#[test]
fn role_survives_restarts_elections_and_a_rebuild_until_the_node_is_removed() {
    let mut mesh = Mesh::start(short_logs(&[])).unwrap();
    let node = mesh.add_read_only_node(4).unwrap();
    caught_up(&mut mesh, 4);
    assert!(mesh.join_output(4).contains("It is read-only"));
    assert_read_only(&mesh);
    assert!(has_metric(&mesh, 4, r#"meshkit_raft_role{role="read_only"} 1"#));
    let led = leader(&mesh);
    let status = status_when(&mesh, led, "health", |status| status.findings.is_empty());
    assert_eq!(status.health, "healthy");

    // While it is down, the voters commit and purge their logs.
    let applied = log_index(&mesh, 4, "applied");
    mesh.kill(4).unwrap();
    write_until_purged(&mesh, &[1, 2, 3], applied + 10);
    let status = status_when(&mesh, leader(&mesh), "a finding", |status| status.health == "degraded");
    let found: Vec<_> = status.findings.iter().map(|found| found.name.as_str()).collect();
    assert_eq!((found, status.voters_reachable), (vec!["READ_ONLY_UNREACHABLE"], 3));

    // The node learns its role from a snapshot, and the voters from their disks.
    mesh.kill_all().unwrap();
    fs::remove_dir_all(&node.data).unwrap();
    for node in mesh.ids() {
        mesh.restart(node).unwrap();
    }
    mesh.wait_ready(4, SOON).unwrap();
    admin(&mesh).call("TransferLeadership", json!({})).ok();
    assert_read_only(&mesh);

    shrink(&mut mesh, 4);
    mesh.remove_node(4).unwrap();
    let again = json!({ "id": 4, "readOnly": true });
    admin(&mesh).call("InviteMember", again).refused("node_removed");
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

#[test]
fn read_only_nodes_serve_reads_and_watches_but_form_no_quorum() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    for node in [4, 5] {
        mesh.add_read_only_node(node).unwrap();
    }
    let watcher = Watcher::stays(&mesh, 4, Form::Grpc);
    register(&mesh, "p1");
    let (revision, _) = agreed(&mesh);
    watcher.reaches(revision);
    watcher.check(&History::read(&mesh), revision);

    let token = peer_token(&mesh, "p1");
    let heartbeat = |mesh: &Mesh, node| {
        let at = Caller::new(&mesh.node(node).unwrap().api, Wire::H2, tls(mesh)).bearer(&token);
        at.call("Heartbeat", json!({ "id": "p1" }))
    };
    let (led, at) = (leader(&mesh), caller(&mesh, 4, Wire::H2, "admin"));
    at.call("GetPeer", json!({ "id": "p1" })).ok();
    for reply in [at.call("RegisterPeer", registration("p2")), heartbeat(&mesh, 4)] {
        assert_eq!(reply.refused("not_leader").json["leader"]["id"], led);
    }
    heartbeat(&mesh, led).ok();

    // The leader and both read-only nodes are three of five nodes, but one of three voters.
    for node in [1, 2, 3].into_iter().filter(|node| *node != led) {
        mesh.kill(node).unwrap();
    }
    for node in [led, 4, 5] {
        let reply = heartbeat(&mesh, node);
        assert!(!reply.is_ok(), "node {node} granted a lease: {reply:?}");
    }
    let write = caller(&mesh, led, Wire::H2, "admin").call("RegisterPeer", registration("p3"));
    assert!(!write.is_ok(), "{write:?}");
    let status = status_when(&mesh, 4, "the loss of the quorum", |status| !status.quorum);
    assert!(status.leader.is_none_or(|leader| leader.id == led));
    let local = at.with("mesh-consistency", "local");
    local.call("GetPeer", json!({ "id": "p1" })).ok();
    mesh.stop().unwrap();
}

#[test]
fn configuration_that_declares_the_role_refuses_or_reports_another() {
    let mut mesh = Mesh::start(one_voter()).unwrap();
    let node = mesh.new_node(2).unwrap();
    let config = fs::read_to_string(&node.config).unwrap();
    fs::write(&node.config, config.replace("[node]\n", "[node]\nread_only = true\n")).unwrap();
    let ended = mesh.start_join(&node, &invite(&mesh, 2)).unwrap().wait(SOON).unwrap();
    let log = fs::read_to_string(&node.log).unwrap();
    assert!(ended.code() == Some(2) && log.contains("invite 2 --read-only"), "{log}");

    // Adding by address involves no token. The warning has the command that repairs the mistake.
    mesh.restart(2).unwrap();
    let add = ["members", "add", "2", "--api", node.address(), "--raft", &node.raft];
    mesh.mesh(add).ok().unwrap();
    let advice = |status: &Status| {
        let warning = status.warnings.iter().find(|line| line.contains("could be promoted"))?;
        Some(warning.split_once("run `mesh ")?.1.trim_end_matches('`').to_owned())
    };
    let warned = status_when(&mesh, 2, "the warning", |status| advice(status).is_some());
    mesh.mesh(advice(&warned).unwrap().split(' ')).ok().unwrap();
    status_when(&mesh, 2, "the role", |status| advice(status).is_none());

    // A voter never gets the role, and an id that has it cannot be invited without it.
    let voter = mesh.node(1).unwrap();
    let demotion = json!({ "id": 1, "api": voter.address(), "raft": voter.raft, "readOnly": true });
    let at = admin(&mesh);
    at.call("AddMember", demotion).refused("member_exists");
    at.call("InviteMember", json!({ "id": 3, "readOnly": true })).ok();
    at.call("InviteMember", json!({ "id": 3 })).refused("node_read_only");

    // The survivor of a recovery becomes a voter.
    agreed(&mesh);
    mesh.kill_all().unwrap();
    let (config, cluster) = (node.config.to_str().unwrap(), &mesh.info().clusters[0].id);
    let recover = ["recover", "--force-single", "--config", config, "--confirm", cluster];
    mesh.programs().node(recover).ok().unwrap();
    mesh.remove_node(1).unwrap();
    mesh.restart(2).unwrap();
    mesh.wait_ready(2, SOON).unwrap();
    register(&mesh, "after-the-recovery");
    let is_reported = |status: &Status| status.warnings.iter().any(|line| line.contains("is a voter, although"));
    assert!(!status_when(&mesh, 2, "the warning", is_reported).nodes[0].read_only);
    mesh.stop().unwrap();
}

#[test]
fn read_only_node_that_never_started_blocks_an_upgrade() {
    let mesh = Mesh::start(one_voter()).unwrap();
    let [api, raft] = free_addresses().unwrap();
    let request = json!({ "id": 2, "api": api, "raft": raft, "readOnly": true });
    admin(&mesh).call("AddMember", request).ok();
    let blockers = admin(&mesh).call("GetUpgrade", json!({})).ok().json["blockers"].to_string();
    assert!(blockers.contains("read-only node 2 has not reported"), "{blockers}");
    mesh.stop().unwrap();
}
