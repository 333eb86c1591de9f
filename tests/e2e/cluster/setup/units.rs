//! The units of the backups and of the agent.

use std::{fs, process::Command};

use harness::{Programs, root, third_party::output_of};

fn unit(name: &str) -> String {
    fs::read_to_string(root().join("deploy/systemd").join(name)).unwrap()
}

#[test]
#[cfg_attr(missing = "systemd", ignore = "needs systemd")]
fn systemd_understands_the_units_of_the_backups_and_the_agent() {
    let directory = tempfile::tempdir().unwrap();
    let programs = format!("={}/", Programs::find().unwrap().path("").display());
    let mut command = Command::new("systemd-analyze");
    command.args(["verify", "--man=no"]);
    for name in [
        "meshkit-backup.service",
        "meshkit-backup.timer",
        "meshkit-agent@.service",
    ] {
        let file = directory.path().join(name.replace('@', "@carts"));
        fs::write(&file, unit(name).replace("=/usr/bin/", &programs)).unwrap();
        command.arg(file);
    }

    let output = output_of(&mut command, "install systemd");
    let complaints = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && complaints.is_empty(), "{complaints}");
}

#[test]
fn agent_is_the_main_process_of_a_unit_that_kills_all_others() {
    let unit = unit("meshkit-agent@.service");
    let has = |start: &str| unit.lines().any(|line| line.starts_with(start));
    assert!(has("ExecStart=/usr/bin/mesh agent ") && has("KillMode=mixed"));
    // The agent's own filter needs both.
    assert!(has("NoNewPrivileges=yes") && !has("SystemCallFilter="));
}
