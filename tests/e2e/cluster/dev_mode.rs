//! Tests of `meshkit-node dev` and of the harness that uses it.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use harness::{
    DevFile, Mesh, Options, Output, Programs, Running, free_base_port, presets::mesh_of_one, wait_for, wait_until,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

fn leader(mesh: &Mesh) -> Option<u64> {
    let output = mesh.mesh(["status", "-o", "json"]);
    if !output.success() {
        return None;
    }
    output.json().unwrap()["leader"]["id"].as_u64()
}

#[test]
fn killed_node_is_reported_and_can_be_restarted() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    mesh.mesh(["peers", "register", "p1", "--endpoint", "127.0.0.1:9001"])
        .ok()
        .unwrap();
    let first = leader(&mesh).unwrap();
    mesh.kill(first).unwrap();
    mesh.mesh(["peers", "register", "p2", "--endpoint", "127.0.0.1:9002"])
        .ok()
        .unwrap();
    assert_ne!(leader(&mesh), Some(first));
    wait_until(Duration::from_secs(5), "the death's report", || {
        mesh.logs().contains(&format!("node {first} (pid ")) && mesh.logs().contains("was killed by signal 9")
    })
    .unwrap();
    mesh.restart(first).unwrap();
    mesh.wait_ready(first, Duration::from_secs(20)).unwrap();
    let listed = mesh
        .mesh_at(first, ["peers", "list", "-o", "json"])
        .unwrap()
        .ok()
        .unwrap()
        .json()
        .unwrap();
    assert_eq!(listed["items"].as_array().unwrap().len(), 2, "{listed}");

    mesh.kill_all().unwrap();
    for id in mesh.ids() {
        mesh.restart(id).unwrap();
    }
    for id in mesh.ids() {
        mesh.wait_ready(id, Duration::from_secs(30)).unwrap();
    }
    mesh.mesh([
        "peers",
        "drain",
        "p1",
        "--reason",
        "test",
        "--yes",
        "--wait",
        "--timeout",
        "20s",
    ])
    .ok()
    .unwrap();
    mesh.mesh(["audit", "verify"]).ok().unwrap();
    mesh.stop().unwrap();
}

#[test]
fn tokens_have_their_scopes() {
    let mesh = mesh_of_one();
    let register = ["peers", "register", "p1", "--endpoint", "127.0.0.1:9001"];
    mesh.mesh_as("read", register).expect_code(4).unwrap();
    mesh.mesh_as("operate", register).ok().unwrap();
    mesh.mesh_as("read", ["peers", "list"]).ok().unwrap();
    mesh.mesh_as("admin2", ["audit", "list"]).ok().unwrap();
}

#[test]
fn the_children_die_with_dev_even_when_it_is_killed() {
    let programs = Programs::find().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("mesh");
    let mut command = programs.command("meshkit-node");
    command
        .args([
            "dev",
            "--base-port",
            &free_base_port(1, 2).unwrap(),
            "--nodes",
            "2",
            "--data-dir",
        ])
        .arg(&data);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let dev = Running::start(command).unwrap();
    let file = wait_for(Duration::from_secs(60), "dev.json", || {
        DevFile::read(&data.join("dev.json")).ok()
    })
    .unwrap();
    let commands: Vec<_> = file.clusters[0]
        .nodes
        .iter()
        .map(|node| format!("/proc/{}/cmdline", node.pid))
        .collect();
    let alive = || {
        commands
            .iter()
            .any(|command| std::fs::read(command).is_ok_and(|line| !line.is_empty()))
    };
    assert!(alive());
    // Dropping sends SIGKILL, so `dev` cannot stop its children itself.
    drop(dev);
    wait_until(Duration::from_secs(5), "the children's death", || !alive()).unwrap();

    // `dev` deletes existing data only with `--fresh`.
    let again = ["dev", "--base-port", "0", "--data-dir", data.to_str().unwrap()];
    let refused = programs.node(again).expect_code(3).unwrap();
    assert!(refused.stderr.contains("--fresh"), "{}", refused.stderr);
}

/// Starts `dev` with one node in each region, and returns `dev.json` once it is there.
fn start_regions(programs: &Programs, data: &Path, more: &[&str]) -> (Running, Value) {
    let mut command = programs.command("meshkit-node");
    command
        .args([
            "dev",
            "--base-port",
            &free_base_port(3, 1).unwrap(),
            "--nodes",
            "1",
            "--data-dir",
        ])
        .arg(data)
        .args(more);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let dev = Running::start(command).unwrap();
    let file = wait_for(Duration::from_secs(60), "dev.json", || {
        std::fs::read(data.join("dev.json")).ok()
    });
    (dev, serde_json::from_slice(&file.unwrap()).unwrap())
}

fn mesh_in(programs: &Programs, cluster: &Value, line: &str) -> Output {
    let arguments = line
        .split(' ')
        .chain(["--context", cluster["context"].as_str().unwrap()]);
    programs.run("mesh", arguments, &[], Path::new("."))
}

#[test]
fn regions_are_ready_under_a_lease_and_restart_with_the_listed_commands() {
    let (programs, data) = (Programs::find().unwrap(), tempfile::tempdir().unwrap());
    let (mut dev, file) = start_regions(&programs, data.path(), &["--regions", "2"]);
    let [first, second] = [0, 1].map(|region| &file["clusters"][region]);
    let status = mesh_in(&programs, second, "replication status -o json").json().unwrap();
    assert_eq!(
        [&status["answeredBy"], &status["active"], &status["fencing"]],
        ["dev-2", "dev-1", "lease"]
    );
    assert_eq!(status["witness"]["address"], file["witness"]["address"]);
    mesh_in(
        &programs,
        first,
        "clusters promote dev-2 --confirm dev-2 --reason test --wait",
    )
    .ok()
    .unwrap();

    dev.signal(Signal::TERM).unwrap();
    assert!(dev.wait(Duration::from_secs(30)).unwrap().success());
    // Without the first region, the second gets its lease only from the witness.
    let _running = [&second["nodes"][0], &file["witness"]].map(|process| {
        let words: Vec<String> = serde_json::from_value(process["command"].clone()).unwrap();
        let mut command = programs.command(&words[0]);
        command.args(&words[1..]).stderr(Stdio::null());
        Running::start(command).unwrap()
    });
    wait_until(Duration::from_secs(60), "the restarted node", || {
        mesh_in(&programs, second, "replication status -o json")
            .stdout
            .contains("answeredBy")
    })
    .unwrap();
    mesh_in(
        &programs,
        second,
        "peers register p1 --endpoint 127.0.0.1:9001 --request-timeout 30s",
    )
    .ok()
    .unwrap();
}

#[test]
fn three_regions_under_manual_fencing_have_no_witness() {
    let (programs, data) = (Programs::find().unwrap(), tempfile::tempdir().unwrap());
    let (_dev, file) = start_regions(&programs, data.path(), &["--regions", "3", "--fencing", "manual"]);
    assert!(file.get("witness").is_none());
    let status = mesh_in(&programs, &file["clusters"][0], "replication status -o json")
        .json()
        .unwrap();
    assert_eq!(status["fencing"], "manual");
    let roles = [0, 1, 2].map(|region| &status["clusters"][region]["role"]);
    assert_eq!(roles, ["active", "passive", "passive"], "{status}");
}

#[test]
fn service_context_can_join_and_locate_but_not_read_the_mesh() {
    let (programs, data) = (Programs::find().unwrap(), tempfile::tempdir().unwrap());
    let flags = ["--service", "orders", "--shards", "7", "--ownership", "affinity"];
    let (_dev, file) = start_regions(&programs, data.path(), &flags);
    let as_service = |line| mesh_in(&programs, &file["service"], line);
    as_service("auth can-i mesh.join").ok().unwrap();
    as_service("namespaces get orders").ok().unwrap();
    as_service("peers list").expect_code(4).unwrap();
    let shard = as_service("shards locate orders customer-17 -o json").json().unwrap();
    assert_eq!(shard["shardCount"], 7, "{shard}");
    assert_eq!(shard["ownership"], "OWNERSHIP_AFFINITY");
}

#[test]
fn elastic_service_has_ranges_and_readers_and_moves_shards_automatically() {
    let (programs, data) = (Programs::find().unwrap(), tempfile::tempdir().unwrap());
    let flags = ["--service", "orders", "--elastic", "--readers-max", "3"];
    let (_dev, file) = start_regions(&programs, data.path(), &flags);
    let get = |line: &str| mesh_in(&programs, &file, &format!("{line} -o json")).json().unwrap();
    assert_eq!(get("namespaces get orders")["elastic"]["readersMax"], 3);
    assert!(get("shards locate orders customer-17")["range"]["first"].is_string());
    assert_eq!(get("config get rebalance.mode")["choice"], "auto");
}

#[test]
fn invalid_service_flags_are_refused_before_any_file_is_written() {
    let (programs, parent) = (Programs::find().unwrap(), tempfile::tempdir().unwrap());
    let data = parent.path().join("mesh");
    for (flags, expected) in [
        ("--service admin", "choose another"),
        ("--service context", "choose another"),
        ("--service a/b", "not an id"),
        ("--service orders --peers 3", "cannot be used with"),
        ("--ownership affinity", "--service"),
        ("--shards 4", "--service"),
        ("--elastic", "--service"),
        ("--service orders --elastic --shards 4", "cannot be used with"),
        ("--service orders --readers-max 2", "--elastic"),
        ("--service orders --elastic --readers-max 17", "0..=16"),
    ] {
        let dev = ["dev", "--base-port", "0", "--data-dir", data.to_str().unwrap()];
        let refused = programs
            .node(dev.into_iter().chain(flags.split(' ')))
            .expect_code(2)
            .unwrap();
        assert!(refused.stderr.contains(expected), "{flags}: {}", refused.stderr);
        assert!(!data.exists());
    }
}

#[test]
fn detach_reports_a_failed_start_and_returns_once_the_mesh_is_ready() {
    let (programs, data) = (Programs::find().unwrap(), tempfile::tempdir().unwrap());
    let directory = data.path().to_str().unwrap();
    let detach = |port: &str| {
        programs.node([
            "dev",
            "--detach",
            "--nodes",
            "1",
            "--base-port",
            port,
            "--data-dir",
            directory,
        ])
    };
    let base = free_base_port(1, 1).unwrap();
    let port = base.parse::<u16>().unwrap() + 1;
    let _taken = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    let refused = detach(&base);
    assert!(
        !refused.success() && refused.stderr.contains(&port.to_string()),
        "{}",
        refused.stderr
    );

    let started = detach(&free_base_port(1, 1).unwrap()).ok().unwrap();
    let pid_file = data.path().join("dev.pid");
    let pid = std::fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap();
    let listed = programs.run(
        "mesh",
        ["peers", "list", "--context", "./context.toml"],
        &[],
        data.path(),
    );
    kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
    listed.ok().unwrap();
    assert!(started.stdout.contains("dev.pid"), "{}", started.stdout);
    wait_until(Duration::from_secs(60), "the mesh to stop", || !pid_file.exists()).unwrap();
}
