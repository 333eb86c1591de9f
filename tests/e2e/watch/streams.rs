//! Watches on built nodes, over REST and gRPC. Through node failures, each watcher sees the history
//! without a gap, duplicate, reordering or torn revision.

use std::time::Duration;

use harness::{
    Mesh, Options, SOON,
    api::{
        history::History,
        load::Load,
        nodes::{follower, leader},
        purging::write_until_purged,
        records::{register, unique},
        watchers::{Form, Watcher},
    },
    presets::drains_take,
    wait_until,
};
use rustix::process::Signal;

/// Drains, cancels and configures, so that revisions change several records of several kinds.
fn operate(mesh: &Mesh, rounds: usize) {
    for round in 0..rounds {
        let peer = unique("worked");
        register(mesh, &peer);
        mesh.mesh(["peers", "drain", &peer, "--yes"]).ok().unwrap();
        if round % 2 == 0 {
            mesh.mesh(["peers", "undrain", &peer]).ok().unwrap();
        }
    }
}

#[test]
fn every_watcher_sees_the_history_while_leaders_are_killed() {
    let mut mesh = Mesh::start(drains_take(Duration::from_millis(200))).unwrap();
    let watchers: Vec<Watcher> = [(1, Form::Sse1), (2, Form::Sse2), (3, Form::Grpc), (1, Form::Sse3)]
        .into_iter()
        .flat_map(|(node, form)| {
            [
                Watcher::moves(&mesh, node, form),
                Watcher::stays(&mesh, node % 3 + 1, form),
            ]
        })
        .collect();
    let load = Load::start(&mesh);
    for _ in 0..3 {
        operate(&mesh, 2);
        let leads = leader(&mesh);
        mesh.kill(leads).unwrap();
        load.goes_on("writes without it");
        operate(&mesh, 2);
        mesh.restart(leads).unwrap();
        mesh.wait_ready(leads, SOON).unwrap();
    }
    load.end();
    finish(&mesh, watchers);
}

/// Makes a last change, waits until all watchers have it, and checks their events against the history.
fn finish(mesh: &Mesh, watchers: Vec<Watcher>) {
    let last = register(mesh, &unique("last")).changed_revision;
    for watcher in &watchers {
        watcher.reaches(last);
    }
    let history = History::read(mesh);
    for watcher in watchers {
        watcher.check(&history, last);
    }
}

#[test]
fn watchers_have_no_gap_after_their_node_installs_a_snapshot() {
    let set = |name: &str, value: &str| (format!("MESHKIT_RAFT__{name}"), value.to_owned());
    let mut mesh = Mesh::start(Options {
        environment: vec![
            set("SNAPSHOT_ENTRIES", "100"),
            set("LOG_ENTRIES_KEPT", "0"),
            set("LOG_PURGE_ENTRIES_MIN", "1"),
            // The node must not close the paused side's connection on a ping timeout.
            ("MESHKIT_API__PING_TIMEOUT_MS".to_owned(), "600000".to_owned()),
        ],
        ..Options::default()
    })
    .unwrap();
    let sleeper = follower(&mesh);
    let watchers: Vec<Watcher> = [Form::Sse1, Form::Sse2, Form::Grpc]
        .into_iter()
        .map(|form| Watcher::stays(&mesh, sleeper, form))
        .collect();
    let first = register(&mesh, &unique("seen")).changed_revision;
    for watcher in &watchers {
        watcher.reaches(first);
    }
    mesh.signal(sleeper, Signal::STOP).unwrap();
    let awake: Vec<_> = mesh.ids().into_iter().filter(|node| *node != sleeper).collect();
    let load = Load::start(&mesh);
    // The paused node's socket may buffer some entries, so purge well past them.
    write_until_purged(&mesh, &awake, first + 500);
    mesh.signal(sleeper, Signal::CONT).unwrap();
    load.goes_on("writes with it");
    load.end();
    let log = mesh.node(sleeper).unwrap().log.clone();
    wait_until(SOON, "a snapshot", || {
        std::fs::read_to_string(&log).is_ok_and(|said| said.contains("a snapshot begins"))
    })
    .unwrap();
    for watcher in &watchers {
        // The node ends its streams if it stays behind for seconds, but it refuses no token.
        let refusals = watcher.refusals();
        assert!(
            refusals.iter().all(|code| code == "unavailable"),
            "{}: {refusals:?}",
            watcher.name
        );
    }
    finish(&mesh, watchers);
    mesh.stop().unwrap();
}

/// `chaos/src/scenarios/cluster/speed_tests.rs` limits the delay, in simulated time.
#[test]
fn each_change_reaches_a_watcher_at_a_follower_without_a_further_write() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let node = follower(&mesh);
    let watcher = Watcher::stays(&mesh, node, Form::Grpc);
    let mut revision = 0;
    for _ in 0..40 {
        revision = register(&mesh, &unique("watched")).changed_revision;
        wait_until(SOON, "the watcher", || watcher.reached() >= revision).unwrap();
    }
    watcher.check(&History::read(&mesh), revision);
    mesh.stop().unwrap();
}
