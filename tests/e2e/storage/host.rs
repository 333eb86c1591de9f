//! Runs runbooks that are meant for a node's machine. Replaces the installed paths and the service manager with the
//! test's own.

use harness::{
    Mesh, Output, SOON,
    operator::{runbooks::commands_under, shell::sh},
};
use rustix::process::Signal;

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
    let variables = [("DATA", data.as_path()), ("HOME", data.parent().unwrap())];
    sh(
        mesh,
        mesh.scratch(),
        &line,
        &variables.map(|(name, path)| (name, path.to_str().unwrap())),
    )
}
