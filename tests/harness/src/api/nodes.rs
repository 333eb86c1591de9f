//! The roles and the state of the nodes, as they report them.

use std::collections::BTreeMap;

use api_client::{Client, methods::GetStatus};
use proto::v1::{GetStatusRequest, Status};

use super::{
    clients::{caller, client, only, wait},
    wire::{Caller, Wire},
};
use crate::{Mesh, SOON, Usage, wait_for};

/// Returns a node's own view of the cluster, or `None` if it does not respond.
pub fn status_of(mesh: &Mesh, client: &Client, node: u64) -> Option<Status> {
    let call = client.call::<GetStatus>(GetStatusRequest {}, only(mesh, node));
    wait(call).ok().map(|answer| answer.message)
}

/// Waits until a node reports that it is the leader, and returns its id.
pub fn leader(mesh: &Mesh) -> u64 {
    let client = client(mesh, "read");
    let found = wait_for(SOON, "a leader", || {
        mesh.ids().into_iter().find(|&node| {
            let status = status_of(mesh, &client, node);
            status.is_some_and(|status| status.quorum && status.leader.is_some_and(|leader| leader.id == node))
        })
    });
    found.unwrap()
}

/// Returns the id of a follower.
pub fn follower(mesh: &Mesh) -> u64 {
    let leader = leader(mesh);
    mesh.ids().into_iter().find(|&node| node != leader).unwrap()
}

/// Returns a caller of the leader as admin, over HTTP/2.
pub fn admin(mesh: &Mesh) -> Caller {
    admin_over(mesh, Wire::H2)
}

/// Like [`admin`], over any wire.
pub fn admin_over(mesh: &Mesh, wire: Wire) -> Caller {
    caller(mesh, leader(mesh), wire, "admin")
}

/// Waits until all nodes have the same revision and digest, and returns both.
pub fn agreed(mesh: &Mesh) -> (u64, String) {
    let client = client(mesh, "read");
    let mut last = BTreeMap::new();
    let found = wait_for(SOON, "all nodes at one revision", || {
        for node in mesh.ids() {
            last.insert(
                node,
                status_of(mesh, &client, node).map(|status| (status.revision, status.digest)),
            );
        }
        let first = last.values().next().cloned().flatten()?;
        last.values()
            .all(|seen| seen.as_ref().is_some_and(|seen| seen.0 == first.0))
            .then_some(first)
    });
    let (revision, digest) = found.unwrap_or_else(|error| panic!("{error}: {last:?}"));
    assert_eq!(digest.len(), 64, "no digest: {last:?}");
    assert!(
        last.values().flatten().all(|seen| seen.1 == digest),
        "replicas differ: {last:?}"
    );
    (revision, digest)
}

/// Returns the resident memory of a node's process, in bytes.
pub fn resident(mesh: &Mesh, node: u64) -> u64 {
    Usage::of(&[mesh.node(node).unwrap().pid]).unwrap().rss_bytes
}
