//! The cluster rebuilds a wiped node while it serves: from the log, or by snapshot if the log is purged. The node
//! is then a full member again. Also tests the permissions of the data directory.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use harness::{
    Mesh, Options, SOON,
    api::{
        audit::verify_audit,
        clients::{client, wait},
        nodes::{agreed, follower, leader},
        purging::write_until_purged,
        records::{register, unique},
    },
    operator::restarts::stop_node,
    presets::{mesh_of_one, short_logs},
    wait_for, wait_until,
};
use proto::v1::ListPeersRequest;

use super::data::write_some_mib;

/// The log message of a node that starts to receive a snapshot.
const BY_SNAPSHOT: &str = "a snapshot begins";

#[test]
fn wiped_node_is_rebuilt_from_the_log() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let wiped = follower(&mesh);
    let told = rebuilt_under_writes(&mut mesh, wiped);
    assert!(!told.contains(BY_SNAPSHOT), "the log reached back: {told}");
    votes_again(&mut mesh, wiped);
    waits_for_a_leader(&mut mesh, wiped);
    mesh.stop().unwrap();
}

/// Wipes a node while its cluster has no leader. Its messages must not suggest initializing a new cluster.
fn waits_for_a_leader(mesh: &mut Mesh, wiped: u64) {
    let node = mesh.node(wiped).unwrap().clone();
    let leads = leader(mesh);
    let other = if leads == wiped { follower(mesh) } else { leads };
    // Stops the leader last, so that the remaining node is not the leader.
    for node in [wiped + other - leads, leads] {
        mesh.kill(node).unwrap();
    }
    fs::remove_dir_all(&node.data).unwrap();
    let before = fs::read_to_string(&node.log).unwrap().len();
    let said = || fs::read_to_string(&node.log).unwrap()[before..].to_owned();
    mesh.restart(wiped).unwrap();
    let told = "will be rebuilt by its cluster once that has a leader";
    wait_until(SOON, told, || said().contains(told)).unwrap();
    let own = ["status", "--consistency", "local", "--endpoints", node.api.as_str()];
    let screen = mesh.mesh(own).expect_code(1).unwrap();
    let expected = format!("node {wiped} holds no data, and no leader has reached it");
    assert!(screen.stderr.contains(&expected), "{screen:?}");
    mesh.restart(other).unwrap();
    mesh.wait_ready(other, SOON).unwrap();
    mesh.wait_ready(wiped, SOON).unwrap();
    agreed(mesh);
    assert!(!said().contains("meshkit-node init"), "dangerous advice: {}", said());
}

#[test]
fn wiped_node_is_rebuilt_by_snapshot() {
    let mut mesh = Mesh::start(short_logs(&[("SNAPSHOT_CHUNK_BYTES", "4096")])).unwrap();
    write_until_purged(&mesh, &mesh.ids(), 200);
    agreed(&mesh);
    let wiped = leader(&mesh);
    let told = rebuilt_under_writes(&mut mesh, wiped);
    assert!(told.contains(BY_SNAPSHOT), "it came from the log: {told}");
    votes_again(&mut mesh, wiped);
    mesh.stop().unwrap();
}

/// The log retains no entries, and a snapshot takes several seconds. One snapshot must be enough, and the status must
/// show the rebuild throughout.
#[test]
fn one_snapshot_is_enough_however_much_is_written_meanwhile() {
    let slow = [("SNAPSHOT_CHUNK_BYTES", "65536"), ("SNAPSHOT_BYTES_PER_S", "1048576")];
    let mut mesh = Mesh::start(short_logs(&slow)).unwrap();
    write_some_mib(&mesh);
    let (wiped, leads) = (follower(&mesh), leader(&mesh));
    let nodes: Vec<_> = mesh.ids().iter().map(|id| mesh.node(*id).unwrap().clone()).collect();
    let (programs, context) = (mesh.programs().clone(), mesh.context("admin"));
    let (directory, log) = (mesh.scratch().to_owned(), mesh.node(wiped).unwrap().log.clone());
    let before = fs::read_to_string(&log).unwrap().len();
    let said = |what: &str| fs::read_to_string(&log).unwrap()[before..].contains(what);
    // The other follower polls its peers, so it learns of the rebuild a moment later.
    let mut others = nodes.iter().filter(|node| node.id != wiped && node.id != leads);
    let other = others.next().unwrap().api.as_str();
    let (shown, shown_by_other) = (AtomicBool::new(false), AtomicBool::new(false));
    let stop = AtomicBool::new(false);
    let told = thread::scope(|scope| {
        scope.spawn(|| {
            let is_rebuilt = format!("degraded: node {wiped} is being rebuilt: ");
            let local = nodes
                .iter()
                .map(|node| vec!["--consistency", "local", "--endpoints", node.api.as_str()]);
            let asked: Vec<Vec<&str>> = std::iter::once(Vec::new()).chain(local).collect();
            while !stop.load(Ordering::Relaxed) {
                for more in &asked {
                    let begun = said(BY_SNAPSHOT);
                    let arguments = ["status"].iter().chain(more);
                    let context = [("MESH_CONTEXT", context.as_os_str())];
                    let screen = programs.run("mesh", arguments, &context, &directory).stdout;
                    let is_under_way = begun && !said("this node has recovered");
                    if more.last() == Some(&other) {
                        let found = screen.contains(&format!("node {wiped} is being rebuilt"));
                        shown_by_other.fetch_or(found, Ordering::Relaxed);
                        continue;
                    }
                    assert!(!is_under_way || !screen.contains(": healthy"), "{more:?}: {screen}");
                    shown.fetch_or(screen.contains(&is_rebuilt), Ordering::Relaxed);
                }
                thread::sleep(Duration::from_millis(200));
            }
        });
        let told = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| rebuilt_under_writes(&mut mesh, wiped)));
        stop.store(true, Ordering::Relaxed);
        match told {
            Ok(told) => told,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    });
    assert_eq!(told.matches(BY_SNAPSHOT).count(), 1, "{told}");
    assert!(!told.contains("meshkit-node init"), "dangerous advice: {told}");
    assert!(shown.load(Ordering::Relaxed), "`mesh status` showed nothing of it");
    assert!(
        shown_by_other.load(Ordering::Relaxed),
        "the other follower knew nothing of it"
    );
    votes_again(&mut mesh, wiped);
    mesh.stop().unwrap();
}

/// Kills, wipes and restarts a node under write load, and waits until it has caught up. Returns its log since the wipe.
fn rebuilt_under_writes(mesh: &mut Mesh, wiped: u64) -> String {
    for _ in 0..10 {
        register(mesh, &unique("before"));
    }
    agreed(mesh);
    let node = mesh.node(wiped).unwrap().clone();
    let (stop, written) = (AtomicBool::new(false), AtomicU64::new(0));
    let sdk = client(mesh, "operate");
    let said_before = fs::read_to_string(&node.log).unwrap().len();
    thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let registration = proto::v1::RegisterPeerRequest {
                    id: unique("meanwhile"),
                    endpoints: vec!["127.0.0.1:9000".to_owned()],
                    ..Default::default()
                };
                // The SDK retries under one idempotency key until its deadline, so the peer is registered once.
                wait(sdk.register_peer(registration)).unwrap();
                written.fetch_add(1, Ordering::Relaxed);
                thread::sleep(Duration::from_millis(5));
            }
        });
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let goes_on = |what: &str| {
                let before = written.load(Ordering::Relaxed);
                wait_until(SOON, what, || written.load(Ordering::Relaxed) > before + 5).unwrap();
            };
            goes_on("writes before");
            mesh.kill(wiped).unwrap();
            fs::remove_dir_all(&node.data).unwrap();
            goes_on("writes without it");
            mesh.restart(wiped).unwrap();
            mesh.wait_ready(wiped, SOON).unwrap();
            goes_on("writes with it");
        }));
        stop.store(true, Ordering::Relaxed);
        if let Err(panic) = done {
            std::panic::resume_unwind(panic);
        }
    });
    let (revision, digest) = agreed(mesh);
    assert!(revision > written.load(Ordering::Relaxed), "{revision} {digest}");
    // Local reads from the rebuilt node show every acknowledged write and the whole trail.
    let own = mesh.node(wiped).unwrap().api.clone();
    let local = api_client::CallOptions {
        only: Some(own.parse().unwrap()),
        once: true,
        stay: true,
        consistency: Some(api_client::Consistency::Local),
        ..Default::default()
    };
    let call = client(mesh, "read");
    let mut found = 0;
    let mut request = ListPeersRequest {
        limit: 1000,
        ..Default::default()
    };
    loop {
        let page = wait(call.call::<api_client::methods::ListPeers>(request.clone(), local.clone()))
            .unwrap()
            .message;
        found += page
            .items
            .iter()
            .filter(|peer| peer.id.starts_with("meanwhile-"))
            .count() as u64;
        if page.next_cursor.is_empty() {
            break;
        }
        request.cursor = page.next_cursor;
    }
    assert_eq!(found, written.load(Ordering::Relaxed));
    verify_audit(mesh);
    // The node votes only after it has confirmed that it has caught up.
    let votes = wait_for(SOON, "its vote", || {
        let said = fs::read_to_string(&node.log).unwrap()[said_before..].to_owned();
        said.contains("this node has recovered, and votes").then_some(said)
    });
    votes.unwrap()
}

/// With another node down, every write needs the rebuilt node's acknowledgement.
fn votes_again(mesh: &mut Mesh, rebuilt: u64) {
    let other = mesh.ids().into_iter().find(|node| *node != rebuilt).unwrap();
    mesh.kill(other).unwrap();
    register(mesh, &unique("by-two"));
    mesh.restart(other).unwrap();
    mesh.wait_ready(other, SOON).unwrap();
    agreed(mesh);
}

#[test]
fn data_directory_is_readable_only_by_its_owner() {
    let mut mesh = mesh_of_one();
    register(&mesh, "kept");
    let data = mesh.node(1).unwrap().data.clone();
    private(&data);
    // The node also tightens the permissions of an existing directory, and of new files.
    stop_node(&mut mesh, 1);
    fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).unwrap();
    mesh.restart(1).unwrap();
    mesh.wait_ready(1, SOON).unwrap();
    register(&mesh, "kept-too");
    assert!(files_below(&data) > 5);
    mesh.stop().unwrap();
}

fn private(data: &Path) {
    let mode = fs::metadata(data).unwrap().mode();
    assert_eq!(mode & 0o777, 0o700, "{} has mode {mode:o}", data.display());
    assert!(files_below(data) > 5, "nothing was looked at");
}

/// Checks the permissions of everything below a directory, and returns the number of files.
fn files_below(directory: &Path) -> usize {
    let mut found = 0;
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        // The store may have deleted the file meanwhile.
        let Ok(meta) = fs::symlink_metadata(&path) else {
            continue;
        };
        let mode = meta.mode();
        assert_eq!(mode & 0o077, 0, "{} has mode {mode:o}", path.display());
        found += if meta.is_dir() { files_below(&path) } else { 1 };
    }
    found
}
