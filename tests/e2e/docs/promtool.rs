//! Runs the checks of Prometheus.

use std::{fs, io::ErrorKind, process::Command};

/// Runs `promtool` on a file with this content. JSON will do, because it is valid YAML.
pub fn promtool(arguments: [&str; 2], content: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), content).unwrap();
    match Command::new("promtool").args(arguments).arg(file.path()).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => eprintln!("left out: promtool is not installed"),
        output => {
            let output = output.unwrap();
            let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{text}");
        }
    }
}
