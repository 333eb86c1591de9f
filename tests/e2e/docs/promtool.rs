//! Runs the checks of Prometheus.

use std::{fs, process::Command};

use harness::third_party::output_of;

/// Returns the advice for a missing `promtool` or `prometheus`.
pub fn remedy(tool: &str) -> String {
    format!("run `PATH=$(scripts/tool.sh {tool}):$PATH`")
}

/// Runs `promtool` on a file with this content. JSON will do, because it is valid YAML.
pub fn promtool(arguments: [&str; 2], content: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), content).unwrap();
    let output = output_of(
        Command::new("promtool").args(arguments).arg(file.path()),
        &remedy("promtool"),
    );
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
}
