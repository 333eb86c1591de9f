//! Filters and saved output of `mesh` against a real node.

use std::fs;

use harness::{
    Mesh, Options,
    api::{clients::caller, records::register, wire::Wire},
    on_one_mesh,
    operator::shell::run,
    presets::mesh_of_one,
};
use serde_json::json;

on_one_mesh! {
    || Options { nodes: 1, ..Options::default() };
    saved_yaml_is_applied_again_with_its_accents,
    audit_export_verifies_after_an_editor_saved_it,
    durations_in_refusals_are_readable,
    denied_mutation_is_found_by_its_actor_and_its_target,
    bare_ipv6_endpoint_gets_a_hint_over_rest,
    peer_endpoint_may_have_a_zone,
    resume_token_may_have_blanks_around_it,
}

/// Has its own mesh, because it compares two lists of all peers.
#[test]
fn filters_match_bare_ids_and_any_case() {
    let mesh = &mesh_of_one();
    for id in ["edge-1", "edge-11", "edge-2"] {
        register(mesh, id);
    }
    run(mesh, "peers drain edge-2 --yes --ticket OPS-7");
    for (list, exact, typed) in [
        ("audit", "--target peer/edge-1", "--target edge-1"),
        ("audit", "--target peer/edge-1", "--target Peer/EDGE-1"),
        ("audit", "--action peers.drain", "--action PEERS.DRAIN --ticket ops-7"),
        ("operations", "--target peer/edge-2", "--target EDGE-2"),
        ("peers", "--cluster dev-1", "--cluster DEV-1"),
    ] {
        let names = |filter| run(mesh, &format!("{list} list -o name {filter}"));
        let expected = names(exact);
        assert!(!expected.is_empty(), "{exact}");
        assert_eq!(names(typed), expected, "{typed}");
    }
    for wire in [Wire::H2, Wire::Grpc] {
        for (target, count) in [("EDGE-1", 1), ("cluster/edge-1", 0), ("edge", 0)] {
            let filter = json!({ "target": target, "action": "Peers.Register" });
            let page = caller(mesh, 1, wire, "observe").call("ListAuditRecords", filter).ok();
            assert_eq!(page.json["items"].as_array().unwrap().len(), count, "{target}");
        }
    }
    let empty = mesh.mesh(["peers", "list", "--cluster", "dev1"]).ok().unwrap();
    assert!(empty.stderr.contains("there is no cluster `dev1`"), "{empty:?}");
    let reversed = mesh.mesh("audit list --from 1h --to 2h".split(' ')).ok().unwrap();
    assert!(reversed.stderr.contains("--from is not earlier"), "{reversed:?}");
    run(mesh, "auth can-i PEERS.LIST");
}

fn denied_mutation_is_found_by_its_actor_and_its_target(mesh: &Mesh) {
    let reply = caller(mesh, 1, Wire::Grpc, "read").call("CordonPeer", json!({ "id": "guarded" }));
    reply.refused("scope_missing");
    let list = |filter: &str| run(mesh, &format!("audit list {filter}"));
    let line = " peers.cordon peer/guarded: scope_missing";
    harness::wait_until(harness::SOON, "the refusal", || list("--target guarded").contains(line)).unwrap();
    let table = list("--target guarded");
    let actor = table.split(line).next().unwrap().rsplit(' ').next().unwrap();
    assert!(list(&format!("--actor {actor} --outcome rejected")).contains(line));
    for other in ["--target other", "--action peers.drain", "--outcome applied"] {
        assert!(!list(&format!("--actor {actor} {other}")).contains(line), "{other}");
    }
}

fn bare_ipv6_endpoint_gets_a_hint_over_rest(mesh: &Mesh) {
    let peer = json!({ "id": "six", "endpoints": ["::1:9001"] });
    let reply = caller(mesh, 1, Wire::H2, "admin").send("POST", "/meshkit/peers", &peer);
    assert!(reply.refused("invalid_argument").str("hint").contains("brackets"));
}

fn peer_endpoint_may_have_a_zone(mesh: &Mesh) {
    run(mesh, "peers register zoned --endpoint [fe80::1%eth0]:8443");
    run(mesh, "peers set zoned --endpoint fe80::1%eth1:8443");
    assert!(run(mesh, "peers get zoned").contains("[fe80::1%eth1]:8443"));
}

fn resume_token_may_have_blanks_around_it(mesh: &Mesh) {
    let messages = run(mesh, "peers list --watch --for 2s -o jsonl");
    let messages = messages.lines().rev().map(serde_json::from_str::<serde_json::Value>);
    let mut tokens = messages.filter_map(|message| Some(message.ok()?["token"].as_str()?.to_owned()));
    let pasted = format!(" {}\r\n", tokens.find(|token| !token.is_empty()).unwrap());
    register(mesh, "missed");
    let arguments = ["peers", "list", "--watch", "--for", "2s", "--resume", &pasted];
    assert!(mesh.mesh(arguments).ok().unwrap().stdout.contains("peer/missed"));
}

fn saved_yaml_is_applied_again_with_its_accents(mesh: &Mesh) {
    let file = mesh.scratch().join("cluster.yaml");
    fs::write(
        &file,
        run(mesh, "clusters get dev-1 -o yaml").replace("operators", "Zoë Müller"),
    )
    .unwrap();
    mesh.mesh(["clusters", "apply", "-f", file.to_str().unwrap(), "--reason", "équipe"])
        .ok()
        .unwrap();
    assert!(run(mesh, "clusters get dev-1").contains("Zoë Müller"));
    assert!(run(mesh, "audit list --action clusters.apply").contains("équipe"));
}

fn audit_export_verifies_after_an_editor_saved_it(mesh: &Mesh) {
    let file = mesh.scratch().join("trail.jsonl");
    let saved = format!("\u{feff}{}\n\n", run(mesh, "audit export -")).replace('\n', " \r\n");
    fs::write(&file, saved).unwrap();
    mesh.mesh(["audit", "verify", "--file", file.to_str().unwrap()])
        .ok()
        .unwrap();
}

fn durations_in_refusals_are_readable(mesh: &Mesh) {
    let refused = mesh
        .mesh(["config", "set", "policy.clock_offset=1h30m"])
        .expect_code(2)
        .unwrap();
    assert!(
        refused.stderr.contains("1 h 30 min") && refused.stderr.contains("10 min"),
        "{refused:?}"
    );
}
