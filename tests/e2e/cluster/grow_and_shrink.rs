//! Grows and shrinks a cluster, and replaces every node, under write load and by the runbooks.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use harness::{Mesh, Options, wait_until};
use proto::v1::RegisterPeerRequest;

use crate::{
    docs::console_blocks::commands_of,
    support::{
        purging::write_until_purged,
        world::{SOON, admin, agreed, client, leader, register, short_logs, status_of, unique, verify_audit, wait},
    },
};

/// Time limit for a node to start and catch up on a busy machine.
pub const JOINED: Duration = Duration::from_secs(60);

/// A client that writes continuously. Every write must be acknowledged.
pub struct Load {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    writer: JoinHandle<Result<(), String>>,
}

impl Load {
    /// Starts writing with an SDK client that knows all current nodes.
    pub fn start(mesh: &Mesh) -> Self {
        Self::by(client(mesh, "operate"))
    }

    /// Starts writing with the given SDK client.
    pub fn by(sdk: api_client::Client) -> Self {
        let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (ends, counts) = (stop.clone(), written.clone());
        let writer = thread::spawn(move || {
            while !ends.load(Ordering::Relaxed) {
                let registration = RegisterPeerRequest {
                    id: unique("load"),
                    endpoints: vec!["127.0.0.1:9000".to_owned()],
                    ..Default::default()
                };
                let id = registration.id.clone();
                wait(sdk.register_peer(registration)).map_err(|error| format!("{id}: {error:?}"))?;
                counts.fetch_add(1, Ordering::Relaxed);
                thread::sleep(Duration::from_millis(5));
            }
            Ok(())
        });
        Self { stop, written, writer }
    }

    /// Waits until some more writes were acknowledged.
    pub fn goes_on(&self, what: &str) {
        let before = self.written.load(Ordering::Relaxed);
        let more = wait_until(SOON, what, || {
            self.written.load(Ordering::Relaxed) > before + 5 || self.writer.is_finished()
        });
        more.unwrap();
        assert!(!self.writer.is_finished(), "{what}: a write failed");
    }

    /// Stops writing, and returns the number of writes. All must have been acknowledged.
    pub fn end(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.writer.join().unwrap().unwrap();
        self.written.load(Ordering::Relaxed)
    }
}

/// Invites a node with the CLI, and returns the path of the join token.
pub fn invite(mesh: &Mesh, node: u64) -> PathBuf {
    let file = mesh.scratch().join(unique("token"));
    let (number, out) = (node.to_string(), file.to_str().unwrap().to_owned());
    let ran = mesh.mesh(["members", "invite", &number, "--out", &out, "--reason", "a test"]);
    ran.ok().unwrap();
    file
}

/// Waits until a joining node reports that it has caught up.
pub fn caught_up(mesh: &mut Mesh, node: u64) {
    let mut ended = false;
    let waited = wait_until(JOINED, "the new node to catch up", || {
        ended = !mesh.is_running(node).unwrap();
        ended || mesh.join_output(node).contains("has caught up")
    });
    assert!(
        waited.is_ok() && !ended,
        "node {node}: {}\n{}",
        mesh.join_output(node),
        mesh.logs()
    );
}

/// Promotes a learner to voter. Retries while it lags.
pub fn promote(mesh: &Mesh, node: u64) {
    let mut said = String::new();
    let promoted = wait_until(SOON, "the promotion", || {
        let ran = mesh.mesh(["members", "promote", &node.to_string()]);
        said = format!("{}{}", ran.stdout, ran.stderr);
        assert!(ran.success() || said.contains("learner_lagging"), "{said}");
        ran.success()
    });
    promoted.unwrap_or_else(|error| panic!("{error}: {said}"));
}

/// Invites, joins, promotes.
fn grow(mesh: &mut Mesh, node: u64) {
    let token = invite(mesh, node);
    mesh.join(node, &token).unwrap();
    caught_up(mesh, node);
    promote(mesh, node);
}

/// Removes a node from the cluster and from `mesh`. The node must exit by itself with code 6.
pub fn shrink(mesh: &mut Mesh, node: u64) {
    mesh.mesh(["members", "remove", &node.to_string(), "--yes", "--reason", "a test"])
        .ok()
        .unwrap();
    let ended = mesh.wait_for_exit(node, SOON).unwrap();
    assert!(ended.is_none_or(|status| status.code() == Some(6)), "{ended:?}");
}

/// Waits until the status reports `count` voters.
fn voters(mesh: &Mesh, count: usize) {
    let client = client(mesh, "read");
    let node = mesh.ids()[0];
    let voting = wait_until(SOON, "the voters", || {
        let status = status_of(mesh, &client, node);
        status.is_some_and(|status| status.nodes.iter().filter(|node| node.voter).count() == count)
    });
    voting.unwrap();
}

#[test]
fn three_grow_to_five_and_shrink_again_under_load() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    for node in [4, 5] {
        mesh.new_node(node).unwrap();
    }
    let load = Load::start(&mesh);
    load.goes_on("writes before");
    for node in [4, 5] {
        grow(&mut mesh, node);
    }
    voters(&mesh, 5);
    agreed(&mesh);

    // Five voters tolerate the loss of two.
    let led = leader(&mesh);
    let lost: Vec<u64> = mesh.ids().into_iter().filter(|node| *node != led).take(2).collect();
    for node in &lost {
        mesh.kill(*node).unwrap();
    }
    load.goes_on("writes without two");
    for node in &lost {
        mesh.restart(*node).unwrap();
        mesh.wait_ready(*node, SOON).unwrap();
    }
    for node in [5, 4] {
        shrink(&mut mesh, node);
        mesh.remove_node(node).unwrap();
    }
    voters(&mesh, 3);
    load.goes_on("writes after");
    let written = load.end();
    assert!(agreed(&mesh).0 > written);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

#[test]
fn every_node_is_replaced_without_a_failed_write() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    for node in [4, 5, 6] {
        mesh.new_node(node).unwrap();
    }
    let load = Load::start(&mesh);
    for (old, new) in [(1, 4), (2, 5), (3, 6)] {
        grow(&mut mesh, new);
        shrink(&mut mesh, old);
        load.goes_on("writes after a replacement");
    }
    let written = load.end();

    // The ids of removed members cannot be reused, and their processes cannot rejoin.
    for old in [1, 2, 3] {
        let ran = mesh.mesh(["members", "invite", &old.to_string()]);
        assert!(!ran.success() && ran.stderr.contains("node_removed"), "{ran:?}");
    }
    mesh.restart(2).unwrap();
    let ended = mesh.wait_for_exit(2, SOON).unwrap().unwrap();
    assert_eq!(ended.code(), Some(6), "{}", mesh.logs());
    for old in [1, 2, 3] {
        mesh.remove_node(old).unwrap();
    }
    voters(&mesh, 3);
    assert!(agreed(&mesh).0 > written);
    verify_audit(&mesh);
    let list = mesh.mesh(["members", "list"]).ok().unwrap().stdout;
    assert!(list.contains("removed permanently: 1, 2, 3"), "{list}");
    mesh.stop().unwrap();
}

#[test]
fn a_node_far_behind_is_built_by_snapshot() {
    let mut mesh = Mesh::start(short_logs(&[("SNAPSHOT_CHUNK_BYTES", "4096")])).unwrap();
    write_until_purged(&mesh, &mesh.ids(), 200);
    mesh.new_node(4).unwrap();
    let load = Load::start(&mesh);
    grow(&mut mesh, 4);
    let said = fs::read_to_string(&mesh.node(4).unwrap().log).unwrap();
    assert!(said.contains("a snapshot begins"), "it came from the log: {said}");
    load.goes_on("writes with it");
    load.end();
    agreed(&mesh);
    mesh.stop().unwrap();
}

/// Runs a runbook's commands in order. The harness starts the nodes, which the runbook does on other machines.
fn play(mesh: &mut Mesh, runbook: &str) {
    let place = mesh.info().ca.parent().unwrap().to_owned();
    for command in commands_of(runbook) {
        if let Some(arguments) = command.strip_prefix("meshkit-node join ") {
            join(mesh, &place, arguments);
            continue;
        }
        if command.starts_with("mesh members promote") {
            let number = command.split_whitespace().nth(3).unwrap().parse().unwrap();
            promote(mesh, number);
            continue;
        }
        // Without a terminal, a command that needs confirmation is refused. Repeats it with `--yes`.
        let first = shell(mesh, &place, &command);
        let done = if first.1.contains("--yes") && !command.contains("--yes") {
            shell(mesh, &place, &format!("{command} --yes"))
        } else {
            first
        };
        assert!(done.0, "{runbook}: `{command}`: {}", done.1);
    }
}

fn shell(mesh: &Mesh, place: &Path, command: &str) -> (bool, String) {
    let programs = mesh.programs().path("mesh").parent().unwrap().to_owned();
    let path = std::env::join_paths([programs.as_path(), Path::new("/usr/bin"), Path::new("/bin")]).unwrap();
    let done = std::process::Command::new("sh")
        .args(["-e", "-c", command])
        .env_clear()
        .env("PATH", &path)
        .env("MESH", &mesh.info().mesh)
        .env("CLUSTER", &mesh.info().clusters[0].id)
        .env("HOST", "127.0.0.1")
        .env("NO_COLOR", "1")
        .env("MESH_CONTEXT", mesh.context("admin"))
        .stdin(Stdio::null())
        .current_dir(place)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&done.stdout).into_owned() + &String::from_utf8_lossy(&done.stderr);
    (done.status.success(), said)
}

/// Joins the prepared node that `--config node-4.toml --token-file token-4` names, with the certificate from the
/// runbook.
fn join(mesh: &mut Mesh, place: &Path, arguments: &str) {
    let words: Vec<&str> = arguments.split_whitespace().collect();
    let ["--config", config, "--token-file", token] = words[..] else {
        panic!("`meshkit-node join {arguments}`");
    };
    let name = config.strip_suffix(".toml").unwrap();
    let node: u64 = name.strip_prefix("node-").unwrap().parse().unwrap();
    let directory = mesh.node(node).unwrap().config.parent().unwrap().to_owned();
    for end in ["crt", "key"] {
        fs::copy(
            place.join(format!("{name}.{end}")),
            directory.join(format!("node.{end}")),
        )
        .unwrap();
    }
    mesh.join(node, &place.join(token)).unwrap();
    caught_up(mesh, node);
}

#[test]
fn the_runbooks_of_members_work() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    for node in [4, 5] {
        mesh.new_node(node).unwrap();
    }
    let load = Load::start(&mesh);
    play(&mut mesh, "grow-a-cluster.md");
    voters(&mesh, 4);
    play(&mut mesh, "replace-a-node.md");
    mesh.wait_for_exit(2, SOON).unwrap();
    mesh.remove_node(2).unwrap();
    voters(&mesh, 4);
    play(&mut mesh, "decommission-a-node.md");
    mesh.wait_for_exit(5, SOON).unwrap();
    mesh.remove_node(5).unwrap();
    voters(&mesh, 3);
    load.goes_on("writes after all");
    load.end();
    agreed(&mesh);
    register(&mesh, &unique("after"));
    admin(&mesh).call("GetStatus", serde_json::json!({})).ok();
    mesh.stop().unwrap();
}
