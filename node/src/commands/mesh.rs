//! Runs the program `mesh`. In a pod, it finds its context and its token in the environment.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

/// Runs `mesh NOUN VERB …`, and returns its standard output. It is killed after `timeout`.
pub async fn run(arguments: &[&str], timeout: Duration) -> Result<String, String> {
    let name = arguments[..arguments.len().min(2)].join(" ");
    let failed = |why: &str| format!("cannot run `mesh {name}`: {why}");
    let mut command = Command::new("mesh");
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(timeout, command.output()).await;
    let output = output.map_err(|_| failed(&format!("it has not ended within {} s", timeout.as_secs())))?;
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
