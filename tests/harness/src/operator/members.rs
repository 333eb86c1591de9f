//! Adds and removes nodes with `mesh members`.

use std::{path::PathBuf, time::Duration};

use crate::{Mesh, SOON, api::records::unique, wait_until};

/// Time limit for a node to start and catch up on a busy machine.
pub const JOINED: Duration = Duration::from_secs(60);

/// Invites a node with the CLI, and returns the path of the join token.
pub fn invite(mesh: &Mesh, node: u64) -> PathBuf {
    let file = mesh.scratch().join(unique("token"));
    let (number, out) = (node.to_string(), file.to_str().unwrap().to_owned());
    let ran = mesh.mesh(["members", "invite", &number, "--out", &out, "--reason", "a test"]);
    ran.ok().unwrap();
    file
}

/// Waits until a joining node reports that it has caught up.
pub fn caught_up(mesh: &mut Mesh, node: u64) {
    let mut ended = false;
    let waited = wait_until(JOINED, "the new node to catch up", || {
        ended = !mesh.is_running(node).unwrap();
        ended || mesh.join_output(node).contains("has caught up")
    });
    assert!(
        waited.is_ok() && !ended,
        "node {node}: {}\n{}",
        mesh.join_output(node),
        mesh.logs()
    );
}

/// Promotes a learner to voter. Retries while it lags.
pub fn promote(mesh: &Mesh, node: u64) {
    let mut said = String::new();
    let promoted = wait_until(SOON, "the promotion", || {
        let ran = mesh.mesh(["members", "promote", &node.to_string()]);
        said = format!("{}{}", ran.stdout, ran.stderr);
        assert!(ran.success() || said.contains("learner_lagging"), "{said}");
        ran.success()
    });
    promoted.unwrap_or_else(|error| panic!("{error}: {said}"));
}

/// Removes a node from the cluster and from `mesh`. The node must exit by itself with code 6.
pub fn shrink(mesh: &mut Mesh, node: u64) {
    mesh.mesh(["members", "remove", &node.to_string(), "--yes", "--reason", "a test"])
        .ok()
        .unwrap();
    let ended = mesh.wait_for_exit(node, SOON).unwrap();
    assert!(ended.is_none_or(|status| status.code() == Some(6)), "{ended:?}");
}
