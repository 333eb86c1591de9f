//! Measures the wall time of `mesh peers get` and of `etcdctl get`, from process start to exit.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use crate::{
    Error, Result, etcd,
    mesh::{self, Mesh},
};

pub(super) fn mesh_command(mesh: &Mesh) -> Command {
    let processes = mesh.processes();
    let mut command = processes.programs().command("mesh");
    command
        .args(["peers", "get"])
        .arg(mesh::peer_id(0))
        .env("MESH_CONTEXT", processes.context("read"))
        .current_dir(processes.scratch());
    command
}

pub(super) fn has_etcdctl(cluster: &etcd::Cluster) -> bool {
    Command::new(cluster.etcdctl()).arg("--help").output().is_ok()
}

pub(super) fn etcdctl_command(cluster: &etcd::Cluster) -> Command {
    let endpoints: Vec<String> = cluster.endpoints().iter().map(ToString::to_string).collect();
    let mut command = Command::new(cluster.etcdctl());
    command
        .env("ETCDCTL_API", "3")
        .arg("--endpoints")
        .arg(endpoints.join(","))
        .arg("--cacert")
        .arg(cluster.ca_file())
        .arg("get")
        .arg(String::from_utf8_lossy(&etcd::key_name(0)).into_owned());
    command
}

/// Runs a command to its end. The harness's runner polls every 10 ms, which is too coarse here.
pub(super) fn time(command: &mut Command) -> Result<Duration> {
    let start = Instant::now();
    let output = command.output();
    let elapsed = start.elapsed();
    let reason = match output {
        Ok(output) if output.status.success() => return Ok(elapsed),
        Ok(output) => format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)),
        Err(error) => error.to_string(),
    };
    Err(Error::Invalid(format!("cannot time {command:?}: {reason}")))
}
