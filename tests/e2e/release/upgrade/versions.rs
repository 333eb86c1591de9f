//! Runs the nodes of a mesh with the release's program or with today's, and asks which one each runs.

use harness::{Mesh, Options, Programs, SOON, api::records::unique, operator::restarts::stop_node, wait_until};
use serde_json::Value;

use crate::release::LATEST;

/// The version of the latest release, and the highest feature level that it supports.
pub const OLD: &str = LATEST.version;
pub const OLD_LEVEL: u32 = LATEST.level;

/// Today's version, and the level that its nodes raise a mesh to.
pub const NEW: &str = env!("CARGO_PKG_VERSION");
pub const NEW_LEVEL: u32 = statemachine::FEATURE_LEVEL;

/// Today's programs.
pub const TODAY: &str = "meshkit-node";
pub const MESH: &str = "mesh";

pub fn released_mesh_of_one() -> Mesh {
    let options = Options {
        nodes: 1,
        ..Options::default()
    };
    Mesh::start_as(options, Programs::RELEASED_NODE).unwrap()
}

/// Stops a node gracefully and starts it with another program, like `systemctl restart` after a package upgrade.
pub fn replaced(mesh: &mut Mesh, node: u64, program: &str) {
    stop_node(mesh, node);
    mesh.restart_as(node, program).unwrap();
    mesh.wait_ready(node, SOON).unwrap();
}

/// Returns the output of `mesh upgrade status`.
pub fn upgrade(mesh: &Mesh) -> Value {
    mesh.mesh(["upgrade", "status", "-o", "json"])
        .ok()
        .unwrap()
        .json()
        .unwrap()
}

/// Waits until the mesh reports these versions for its nodes, in order of id.
pub fn run(mesh: &Mesh, versions: [&str; 3]) {
    let mut last = Value::Null;
    let told = wait_until(SOON, "the versions", || {
        last = upgrade(mesh);
        let nodes = last["nodes"].as_array().unwrap();
        let mut found: Vec<_> = nodes
            .iter()
            .map(|node| (node["node"].as_u64(), node["version"].as_str()))
            .collect();
        found.sort_unstable();
        let expected = (1..).zip(versions).map(|(node, version)| (Some(node), Some(version)));
        found.into_iter().eq(expected)
    });
    told.unwrap_or_else(|error| panic!("{error}: {last}"));
}

/// The released `mesh` verifies the nodes' trail, and an export that today's `mesh` has taken.
pub fn released_mesh_verifies_the_trail(mesh: &Mesh) {
    let file = format!("{}.jsonl", unique("today"));
    mesh.mesh(["audit", "export", &file]).ok().unwrap();
    for line in ["audit verify", &format!("audit verify --file {file}")] {
        let released = mesh.run_as(Programs::RELEASED_MESH, "admin", line.split(' '));
        released.ok().unwrap();
    }
}
