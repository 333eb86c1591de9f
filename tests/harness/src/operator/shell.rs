//! Runs command lines in a shell that finds the built programs.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use serde_json::Value;

use crate::{Mesh, Output, api::credentials::dev_folder};

/// Time limit for a script, in seconds.
const SCRIPT_TIMEOUT: &str = "120";

/// Runs a script as admin, with only these variables added to a clean environment. It stops at the first failure.
pub fn sh(mesh: &Mesh, directory: &Path, script: &str, variables: &[(&str, &str)]) -> Output {
    let programs = mesh.programs().path("mesh").parent().unwrap().to_owned();
    let path = std::env::join_paths([programs.as_path(), Path::new("/usr/bin"), Path::new("/bin")]).unwrap();
    let done = Command::new("timeout")
        .args([SCRIPT_TIMEOUT, "sh", "-e", "-c", script])
        .env_clear()
        .env("PATH", path)
        .env("NO_COLOR", "1")
        .env("MESH_CONTEXT", mesh.context("admin"))
        .envs(variables.iter().copied())
        .stdin(Stdio::null())
        .current_dir(directory)
        .output()
        .unwrap();
    Output {
        command: script.to_owned(),
        stdout: String::from_utf8_lossy(&done.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&done.stderr).into_owned(),
        code: done.status.code(),
    }
}

/// Runs a script in the folder of `dev`, with the ids of the mesh in `$MESH` and of its first cluster in `$CLUSTER`.
pub fn sh_in_dev(mesh: &Mesh, script: &str, variables: &[(&str, &str)]) -> Output {
    let ids = [
        ("MESH", mesh.info().mesh.as_str()),
        ("CLUSTER", mesh.info().clusters[0].id.as_str()),
    ];
    sh(mesh, &dev_folder(mesh), script, &[&ids[..], variables].concat())
}

/// Runs a line in a shell. `https://HOSTn:7401` stands for node n. A stand-in for `jq` checks that the named fields
/// exist.
pub fn shell(mesh: &Mesh, command: &str) -> Output {
    let mut script = String::from("node() { case $1 in\n");
    for node in mesh.ids() {
        script.push_str(&format!("{node}) echo {} ;;\n", mesh.node(node).unwrap().api));
    }
    script.push_str("esac; }\n");
    // A failed command prints no JSON, so a pipe cannot hide the failure.
    script.push_str("jq() { cat; }\n");
    let mut line = command.replace("https://HOST$n:7401", "$(node $n)");
    for node in mesh.ids() {
        line = line.replace(&format!("https://HOST{node}:7401"), &mesh.node(node).unwrap().api);
    }
    script.push_str(&line);
    let output = Output {
        command: command.to_owned(),
        ..sh(mesh, mesh.scratch(), &script, &[])
    };
    if let Some((_, asked)) = command.split_once("jq ") {
        let first = serde_json::Deserializer::from_str(&output.stdout)
            .into_iter::<Value>()
            .next();
        let json = first.unwrap().unwrap();
        let asked = asked.split(['\'', '"']).nth(1).unwrap_or_default();
        for member in asked.split(',').map(|member| member.trim().trim_start_matches('.')) {
            assert!(
                json.get(member).is_some(),
                "`{command}`: there is no {member} in {json}"
            );
        }
    }
    output
}

/// Runs `mesh` with the words of a line, which must succeed. Returns its standard output.
#[track_caller]
pub fn run(mesh: &Mesh, line: &str) -> String {
    mesh.mesh(line.split(' ')).ok().unwrap().stdout
}
