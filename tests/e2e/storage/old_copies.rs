//! A node that starts from an old copy of its data directory neither votes nor serves. A wiped node is rebuilt.

use std::{fs, thread::sleep, time::Duration};

use harness::{
    Mesh, Options, SOON,
    api::{
        clients::client,
        nodes::{agreed, follower, leader, status_of},
        records::{register, unique},
    },
    operator::restarts::stop_node,
    wait_until,
};

use super::data::copy;

fn start(mesh: &mut Mesh, node: u64) {
    mesh.restart(node).unwrap();
    mesh.wait_ready(node, SOON).unwrap();
}

fn wipe(mesh: &mut Mesh, node: u64) {
    stop_node(mesh, node);
    fs::remove_dir_all(&mesh.node(node).unwrap().data).unwrap();
}

fn init(mesh: &Mesh, node: u64) {
    let config = &mesh.node(node).unwrap().config;
    mesh.programs()
        .node([std::ffi::OsStr::new("init"), "--config".as_ref(), config.as_os_str()])
        .ok()
        .unwrap();
}

/// Starts a node on a replaced directory. It must exit with code 3, print the cure, and change nothing.
fn is_refused(mesh: &mut Mesh, node: u64) {
    let before = agreed_by_the_others(mesh, node);
    mesh.restart(node).unwrap();
    let ended = mesh.wait_for_exit(node, SOON).unwrap().unwrap();
    assert_eq!(ended.code(), Some(3), "{}", mesh.logs());
    let said = fs::read_to_string(&mesh.node(node).unwrap().log).unwrap();
    let last = said.lines().last().unwrap();
    assert!(
        last.contains("old copy") && last.contains("Empty the directory"),
        "{last}"
    );
    register(mesh, &unique("without-it"));
    assert!(agreed_by_the_others(mesh, node) > before);
}

/// Waits until the other nodes are at one revision, and returns it.
fn agreed_by_the_others(mesh: &Mesh, without: u64) -> u64 {
    let client = client(mesh, "read");
    let others: Vec<u64> = mesh.ids().into_iter().filter(|node| *node != without).collect();
    let mut seen = Vec::new();
    wait_until(SOON, "the others at one revision", || {
        let status = |node: &u64| status_of(mesh, &client, *node).map(|status| (status.revision, status.digest));
        seen = others.iter().map(status).collect();
        seen.iter().all(|one| one.is_some() && *one == seen[0])
    })
    .unwrap();
    seen[0].clone().unwrap().0
}

#[test]
fn an_old_copy_of_a_data_directory_is_refused() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let node = follower(&mesh);
    let data = mesh.node(node).unwrap().data.clone();
    register(&mesh, &unique("before"));
    agreed(&mesh);

    // Copies a gracefully stopped node, as a backup tool would.
    stop_node(&mut mesh, node);
    let kept = mesh.scratch().join("kept");
    copy(&data, &kept);
    start(&mut mesh, node);
    for _ in 0..10 {
        register(&mesh, &unique("acknowledged"));
    }
    agreed(&mesh);
    wipe(&mut mesh, node);
    copy(&kept, &data);
    is_refused(&mut mesh, node);

    // A directory that was initialized again for an existing mesh has its own first entry.
    fs::remove_dir_all(&data).unwrap();
    init(&mesh, node);
    is_refused(&mut mesh, node);

    // A wiped node is rebuilt by the others, and votes again.
    fs::remove_dir_all(&data).unwrap();
    start(&mut mesh, node);
    agreed(&mesh);
    let voted = leader(&mesh);
    let other = mesh.ids().into_iter().find(|one| *one != node && *one != voted);
    mesh.kill(other.unwrap()).unwrap();
    register(&mesh, &unique("by-two"));
    start(&mut mesh, other.unwrap());
    agreed(&mesh);

    // The copy from before the wipe is refused too.
    wipe(&mut mesh, node);
    copy(&kept, &data);
    is_refused(&mut mesh, node);
    mesh.stop().unwrap();
}

#[test]
fn nodes_that_missed_a_rebuild_follow_the_rebuilt_leader() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let rebuilt = follower(&mesh);
    // There are as many as a majority of the voters, so their refusals must not stop the rebuilt node.
    let absent = [4, 5];
    for node in absent {
        mesh.add_read_only_node(node).unwrap();
    }
    agreed(&mesh);
    absent.into_iter().for_each(|node| stop_node(&mut mesh, node));

    wipe(&mut mesh, rebuilt);
    start(&mut mesh, rebuilt);
    // Only the first process on a directory reports it as new.
    stop_node(&mut mesh, rebuilt);
    start(&mut mesh, rebuilt);
    let transfer = ["leader", "transfer", "--to", &rebuilt.to_string(), "--reason", "a test"];
    wait_until(SOON, "a transfer", || mesh.mesh(transfer).success()).unwrap();
    register(&mesh, &unique("missed"));

    absent.into_iter().for_each(|node| mesh.restart(node).unwrap());
    agreed(&mesh);
    assert_eq!(leader(&mesh), rebuilt);
    mesh.stop().unwrap();
}

#[test]
fn last_copy_refuses_a_cluster_that_was_formed_anew() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    register(&mesh, &unique("kept"));
    let (revision, digest) = agreed(&mesh);
    stop_node(&mut mesh, 3);
    [1, 2].into_iter().for_each(|node| wipe(&mut mesh, node));
    init(&mesh, 1);
    // Node 2 must not lead. It reports its directory as new, so node 3 accepts it.
    let never_campaigns = [
        ("MESHKIT_RAFT__ELECTION_TIMEOUT_MIN_MS", "50000".as_ref()),
        ("MESHKIT_RAFT__ELECTION_TIMEOUT_MAX_MS", "60000".as_ref()),
    ];
    mesh.restart_with(2, &never_campaigns).unwrap();
    mesh.restart(1).unwrap();
    assert_eq!(leader(&mesh), 1);

    mesh.restart(3).unwrap();
    // A node suspects its own records after 10 s without a leader, and the leader dials twice a second.
    sleep(Duration::from_secs(14));
    let log = fs::read_to_string(&mesh.node(3).unwrap().log).unwrap();
    assert!(log.contains("stale_directory"), "{log}");
    let status = status_of(&mesh, &client(&mesh, "read"), 3).unwrap();
    assert_eq!(
        (status.revision, status.digest, status.quorum),
        (revision, digest, false)
    );
}
