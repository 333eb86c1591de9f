//! The Python cache in `samples/cache`. Its drill holds the checks.

use std::process::{Command, Stdio};

use harness::{
    Programs, free_base_port, root,
    third_party::{clients, ended_well},
};

#[test]
#[cfg_attr(missing = "sdk", ignore = "needs sdk")]
fn cache_serves_through_scale_out_rolling_restart_killed_process_and_killed_region() {
    clients("sdk");
    let node = Programs::find().unwrap().path("meshkit-node");
    let path = format!(
        "{}:{}",
        node.parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let mut drill = Command::new("timeout");
    drill
        .args([
            "--kill-after=10",
            "420",
            "scripts/python.sh",
            "samples/cache/drill.py",
            "--small",
            "--base-port",
        ])
        .arg(free_base_port(2, 1).unwrap())
        .env("PATH", path)
        .current_dir(root())
        .stdin(Stdio::null());
    let output = ended_well(drill, "drill.py");
    assert!(output.contains("All checks passed"), "{output}");
}
