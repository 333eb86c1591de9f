//! Misspelt headers and variables are refused with the correct spelling, and change nothing. Ignoring them could turn a
//! dry run into a drain, drop a precondition, or select another mesh.

use std::ffi::OsStr;

use harness::{
    Mesh, Options,
    api::{
        clients::caller,
        records::{registration, unique},
        wire::Wire,
    },
    on_one_mesh,
};
use serde_json::json;

on_one_mesh! {
    || Options { nodes: 1, ..Options::default() };
    misspelt_headers_are_refused_and_nothing_is_done,
    unrelated_headers_are_accepted,
    misspelt_variables_of_mesh_are_refused,
    misspelt_settings_of_a_node_are_refused,
}

fn misspelt_headers_are_refused_and_nothing_is_done(mesh: &Mesh) {
    let id = unique("kept");
    caller(mesh, 1, Wire::H2, "admin")
        .call("RegisterPeer", registration(&id))
        .ok();
    for wire in Wire::ALL {
        for (name, value, meant) in [
            ("mesh-dryrun", "true", "`Mesh-Dry-Run`"),
            ("mesh-dry-runs", "true", "`Mesh-Dry-Run`"),
            ("dry-run", "true", "`Mesh-Dry-Run`"),
            ("x-mesh-dry-run", "true", "`Mesh-Dry-Run`"),
            ("mesh-if-match", "\"e-1\"", "`If-Match`"),
            ("idempotency_key", "k", "`Idempotency-Key`"),
            ("idempotence-key", "k", "`Idempotency-Key`"),
            ("mesh-dry-run", "yes", "true or false"),
            ("mesh-route", "foward", "redirect or forward"),
            ("mesh-consistency", "locale", "linearizable or local"),
        ] {
            let at = caller(mesh, 1, wire, "admin").with(name, value);
            let refused = at.call("DrainPeer", json!({ "id": id })).refused("invalid_argument");
            assert!(refused.str("detail").contains(meant), "{name}: {refused:?}");
            assert_eq!(refused.str("field"), name);
        }
    }
    let peer = caller(mesh, 1, Wire::H2, "read")
        .call("GetPeer", json!({ "id": id }))
        .ok();
    assert_eq!(peer.str("status"), "ACTIVE");
}

fn unrelated_headers_are_accepted(mesh: &Mesh) {
    for wire in Wire::ALL {
        let at = caller(mesh, 1, wire, "admin")
            .with("x-request-id", "7")
            .with("x-csrf-token", "c")
            .with("mesh-priority", "high")
            .with("mesh-router", "eu-1")
            .with("mesh-revision", "5")
            .with("mesh-consistency", "Local ")
            .with("idempotency-key", "same")
            .with("x-idempotency-key", "same");
        at.call("ListPeers", json!({})).ok();
    }
}

fn misspelt_variables_of_mesh_are_refused(mesh: &Mesh) {
    let run = |arguments: &[&str], variables: &[(&str, &OsStr)]| {
        mesh.programs().run("mesh", arguments, variables, mesh.scratch())
    };
    let (context, endpoint) = (mesh.context("read"), mesh.node(1).unwrap().api.clone());
    let known = ("MESH_CONTEXT", context.as_os_str());
    for (given, meant) in [
        ("MESH_ENDPOINT", "MESH_ENDPOINTS"),
        ("MESHKIT_ENDPOINTS", "MESH_ENDPOINTS"),
        ("mesh_endpoints", "MESH_ENDPOINTS"),
        ("MESH_OUTPUTS", "MESH_OUTPUT"),
    ] {
        let refused = run(&["peers", "list"], &[known, (given, OsStr::new("https://127.0.0.1:1"))]);
        assert_eq!(refused.code, Some(2), "{given}: {refused:?}");
        assert!(
            refused.stderr.contains(given) && refused.stderr.contains(meant),
            "{refused:?}"
        );
    }
    let other = ("MESH_ENDPOINT", OsStr::new(&endpoint));
    run(&["peers", "list", "--endpoints", &endpoint], &[known, other])
        .ok()
        .unwrap();
    run(
        &["peers", "list"],
        &[known, ("MESH_SERVICE_HOST", OsStr::new("10.0.0.1"))],
    )
    .ok()
    .unwrap();
}

fn misspelt_settings_of_a_node_are_refused(mesh: &Mesh) {
    let config = mesh.node(1).unwrap().config.clone();
    let check = |variable: &str| {
        let arguments = [OsStr::new("--check-config"), OsStr::new("--config"), config.as_os_str()];
        let variables = [(variable, OsStr::new("trace"))];
        mesh.programs()
            .run("meshkit-node", arguments, &variables, mesh.scratch())
    };
    let refused = check("MESHKIT_LOG_LEVEL");
    assert_eq!(refused.code, Some(2), "{refused:?}");
    assert!(refused.stderr.contains("MESHKIT_LOG__LEVEL"), "{refused:?}");
    check("MESHKIT_LOG__LEVEL").ok().unwrap();
    check("MESHKIT_SERVICE_HOST").ok().unwrap();
}
