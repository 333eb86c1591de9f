//! Replaces the certificates and keys of a running mesh.

use super::shell::sh_in_dev;
use crate::Mesh;

/// Runs commands of the rotation runbook, with the process ids of the nodes in `$PIDS`. Each must succeed.
pub fn play_rotation(mesh: &Mesh, commands: &[String]) {
    let pids: Vec<_> = mesh
        .ids()
        .iter()
        .map(|node| mesh.node(*node).unwrap().pid.to_string())
        .collect();
    for command in commands {
        sh_in_dev(mesh, command, &[("PIDS", &pids.join(" "))]).ok().unwrap();
    }
}

/// Gives a node a certificate with a new key.
pub fn rekey(mesh: &Mesh, node: u64) {
    let issue = format!(
        "meshkit-node certs node --ca ca.crt --ca-key ca.key --mesh $MESH --cluster $CLUSTER --node {node} --host 127.0.0.1 \
         --out $CLUSTER/node-{node}/node --force"
    );
    play_rotation(mesh, &[issue]);
}
