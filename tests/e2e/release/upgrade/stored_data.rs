//! The release's programs read what today's have made of the release's data. An operator needs that to roll back.

use harness::{Programs, SOON, api::audit::verify_audit, free_addresses, operator::restarts::stop_node};

use super::versions::{released_mesh_verifies_the_trail, replaced};
use crate::release::{
    LATEST,
    one_node::{equals, released, restored},
};

/// The trail has every command of the release, so this also notices a new field in audit records.
#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn released_mesh_verifies_a_replayed_trail_and_todays_export_of_it() {
    Programs::find().unwrap().check_released().unwrap();
    let mut mesh = released(LATEST, "killed");
    mesh.restart(1).unwrap();
    mesh.wait_ready(1, SOON).unwrap();

    released_mesh_verifies_the_trail(&mesh);
    mesh.stop().unwrap();
}

#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn released_node_runs_on_the_result_of_todays_restore_and_recovery() {
    Programs::find().unwrap().check_released().unwrap();
    let mut mesh = restored(LATEST, &LATEST.unpacked("mesh.backup"));
    replaced(&mut mesh, 1, Programs::RELEASED_NODE);
    verify_audit(&mesh);

    // A recovery is refused unless it has a member to remove.
    let [api, raft] = free_addresses().unwrap();
    let add = ["members", "add", "4", "--api", &api, "--raft", &raft];
    mesh.mesh(add).ok().unwrap();
    stop_node(&mut mesh, 1);
    let config = mesh.node(1).unwrap().config.to_str().unwrap();
    let recover = ["recover", "--force-single", "--config", config, "--confirm", "rescue"];
    let recovered = mesh.programs().node(recover).ok().unwrap();
    mesh.restart_as(1, Programs::RELEASED_NODE).unwrap();
    mesh.wait_ready(1, SOON).unwrap();

    let epoch = &mesh.mesh(["status", "-o", "json"]).json().unwrap()["epoch"];
    assert!(
        recovered.stdout.contains(&format!("in epoch {epoch}.")),
        "{recovered:?}"
    );
    equals(LATEST, &mesh, "mesh.backup");
    verify_audit(&mesh);
    mesh.stop().unwrap();
}
