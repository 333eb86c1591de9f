//! Finds and runs the client programs that `scripts/clients.sh` installs.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    time::Duration,
};

use crate::{Mesh, root};

/// Returns the folder of a set of clients.
///
/// # Panics
/// The set is not installed, or is out of date.
pub fn clients(set: &str) -> PathBuf {
    let home = || PathBuf::from(std::env::var_os("HOME").expect("a home directory")).join(".cache/meshkit");
    let cache = std::env::var_os("MESHKIT_CACHE").map_or_else(home, PathBuf::from);
    let folder = cache.join("clients").join(set);
    let list = match set {
        "typescript" => format!("scripts/clients/{set}/package-lock.json"),
        _ => format!("scripts/clients/{set}.txt"),
    };
    let wanted = fs::read_to_string(root().join(&list)).unwrap();
    let installed = fs::read_to_string(folder.join("installed.txt")).unwrap_or_default();
    assert!(
        installed == wanted,
        "{} does not match {list}: run `scripts/clients.sh {set}`",
        folder.display()
    );
    folder
}

/// Runs a program to completion, and returns its output.
///
/// # Panics
/// The program cannot be started. The message includes `remedy`, which says how to get it.
pub fn output_of(command: &mut Command, remedy: &str) -> Output {
    let output = command.output();
    output.unwrap_or_else(|error| panic!("cannot run {}: {error}; {remedy}", command.get_program().display()))
}

/// Runs a command that must succeed, and returns its standard output.
pub fn ended_well(mut command: Command, what: &str) -> String {
    let done = command.output().unwrap();
    let (out, err) = (
        String::from_utf8_lossy(&done.stdout).into_owned(),
        String::from_utf8_lossy(&done.stderr),
    );
    assert!(done.status.success(), "{what} ended with {}\n{out}\n{err}", done.status);
    out
}

/// Time limit for a client program, such as one that runs all examples of a page.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(240);

/// Returns a command for a client program, with a time limit, the scratch directory, and a minimal environment.
pub fn client_command(mesh: &Mesh, set: &Path, program: &Path) -> Command {
    client_within(mesh, set, program, CLIENT_TIMEOUT)
}

/// Like [`client_command`], with the time limit `within`.
pub fn client_within(mesh: &Mesh, set: &Path, program: &Path, within: Duration) -> Command {
    let tokens = mesh.info().tokens.by_name();
    let programs = ["/usr/bin", "/bin", "/usr/local/bin"].map(PathBuf::from);
    let path = std::env::join_paths([set.join("bin")].iter().chain(&programs)).unwrap();
    let mut command = Command::new("timeout");
    command
        .arg("--kill-after=5")
        .arg(within.as_secs().to_string())
        .arg(program)
        .env_clear()
        .env("PATH", path)
        .env("HOME", mesh.scratch())
        .env("PYTHONPATH", "stubs")
        .env("MESH", &mesh.node(1).unwrap().api)
        .env("CA", &mesh.info().ca)
        .env("MESH_CONTEXT", mesh.context("admin"))
        .env("TOKEN", tokens["admin"])
        .env("TOKEN2", tokens["admin2"])
        .current_dir(mesh.scratch())
        .stdin(Stdio::null());
    command
}
