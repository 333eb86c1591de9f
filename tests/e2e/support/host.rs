//! Runs runbooks that are meant for a node's machine. Replaces the installed paths and the service manager with the
//! test's own.

use std::{path::Path, process::Stdio};

use harness::{Mesh, Output};
use rustix::process::Signal;

use super::world::SOON;
use crate::docs::console_blocks::commands_under;

/// A node's data directory in the runbooks.
const DATA: &str = "/var/lib/meshkit/data";
/// The parent of [`DATA`].
const HOME: &str = "/var/lib/meshkit";

/// Runs the commands under one heading of a runbook for a node, and returns the output of each. Waits for a node that
/// they start, and confirms prompts.
///
/// # Panics
/// A command exits with a code that is not in `codes`.
pub fn play(mesh: &mut Mesh, node: u64, runbook: &str, heading: &str, codes: &[i32]) -> Vec<Output> {
    let mut printed = Vec::new();
    for command in commands_under(runbook, heading) {
        if let Some(verb) = command.strip_prefix("systemctl ") {
            service(mesh, node, verb);
            continue;
        }
        let mut output = typed(mesh, node, &command);
        if output.stderr.contains("--yes") && !command.contains("--yes") {
            output = typed(mesh, node, &format!("{command} --yes"));
        }
        assert!(
            output.code.is_some_and(|code| codes.contains(&code)),
            "{runbook}: {output:?}"
        );
        printed.push(output);
    }
    printed
}

fn service(mesh: &mut Mesh, node: u64, verb: &str) {
    match verb {
        "stop meshkit-node" => {
            // The node may have exited already.
            if mesh.is_running(node).unwrap() {
                mesh.signal(node, Signal::TERM).unwrap();
            }
            mesh.wait_for_exit(node, SOON).unwrap();
        }
        "start meshkit-node" => {
            mesh.restart(node).unwrap();
            mesh.wait_ready(node, SOON).unwrap();
        }
        other => panic!("`systemctl {other}` is done by no test"),
    }
}

fn typed(mesh: &Mesh, node: u64, command: &str) -> Output {
    let data = mesh.node(node).unwrap().data.clone();
    let line = command.replace(DATA, "$DATA").replace(HOME, "$HOME");
    let programs = mesh.programs().path("mesh").parent().unwrap().to_owned();
    let path = std::env::join_paths([programs.as_path(), Path::new("/usr/bin"), Path::new("/bin")]).unwrap();
    let done = std::process::Command::new("sh")
        .args(["-e", "-c", &line])
        .env_clear()
        .env("PATH", &path)
        .env("DATA", &data)
        .env("HOME", data.parent().unwrap())
        .env("NO_COLOR", "1")
        .env("MESH_CONTEXT", mesh.context("admin"))
        .stdin(Stdio::null())
        .current_dir(mesh.scratch())
        .output()
        .unwrap();
    Output {
        command: command.to_owned(),
        stdout: String::from_utf8_lossy(&done.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&done.stderr).into_owned(),
        code: done.status.code(),
    }
}
