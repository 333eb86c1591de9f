//! Today's programs continue two regions and a witness that the latest release left after its failovers.
//!
//! West is active after an emergency failover, and east holds a tail. The context names only east.

use std::{fs, net::TcpListener, path::Path};

use harness::{Output, Programs, Running, SOON, wait_until};
use serde_json::Value;

use crate::release::{LATEST, lists_are_kept, signed};

/// The processes have fixed addresses. A run of this test holds this one, so that two runs on a machine take turns.
const TURN: &str = "127.77.0.9:17401";

fn spawn(programs: &Programs, home: &Path, line: &str) -> Running {
    let mut command = programs.command("meshkit-node");
    let log = fs::File::options().create(true).append(true).open(home.join("all.log"));
    command.args(line.split(' ')).current_dir(home).stderr(log.unwrap());
    Running::start(command).unwrap()
}

#[test]
fn regions_witness_tail_and_routing_file_are_opened_and_fail_over_again() {
    let mut turn = None;
    wait_until(8 * SOON, "the fixed addresses", || {
        turn = TcpListener::bind(TURN).ok();
        turn.is_some()
    })
    .unwrap();
    let (programs, folder) = (Programs::find().unwrap(), LATEST.folder(&["regions"]));
    let home = folder.path();
    fs::write(home.join("admin.jwt"), signed(home, "alice", "mesh.admin")).unwrap();
    let context = home.join("context.toml");
    let run = |line: &str| programs.run("mesh", line.split(' '), &[("MESH_CONTEXT", context.as_os_str())], home);
    let succeeds = |line: &str| {
        let mut last: Option<Output> = None;
        let waited = wait_until(2 * SOON, line, || last.insert(run(line)).success());
        assert!(
            waited.is_ok(),
            "{last:?}\n{}",
            fs::read_to_string(home.join("all.log")).unwrap()
        );
    };
    let status = || run("replication status -o json").json().unwrap();
    let released: Value = serde_json::from_str(&LATEST.text("regions.json")).unwrap();

    // Only the routing file leads to west, and only the witness can renew west's lease.
    let _witness = spawn(&programs, home, "witness --config witness/witness.toml");
    let _west = spawn(&programs, home, "--config west/node.toml");
    succeeds("peers get after");
    for field in ["active", "epoch", "turn", "fencing"] {
        assert_eq!(status()[field], released["status"][field], "{field}");
    }

    let _east = spawn(&programs, home, "--config east/node.toml");
    succeeds("clusters promote east --dry-run");
    lists_are_kept(&released["lists"], run);
    run("peers get cut-1").expect_code(1).unwrap();
    run("replication tail --import tail.jsonl --reason lost --yes")
        .ok()
        .unwrap();
    run("peers get cut-1").ok().unwrap();

    succeeds("upgrade finalize --yes");
    succeeds("clusters promote east --dry-run");
    run("clusters promote east --confirm east --reason back --wait")
        .ok()
        .unwrap();
    assert_eq!(status()["active"], "east");
    run("peers cordon cut-2 --reason today").ok().unwrap();
    run("audit verify").ok().unwrap();
}
