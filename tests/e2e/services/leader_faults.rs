//! Faults of the leader's machine, while two services serve and a client writes. No owner may stop.

use std::{fs, panic, thread, time::Duration};

use harness::{
    Clock, Mesh, Options, SOON, Signal,
    api::{
        clients::{caller, client, wait},
        nodes::leader,
        records::{peer_request, register, unique},
        wire::Wire,
    },
    operator::alarms::until_alarms,
    sickness::{Crawl, Fsync, SickDisks},
    wait_until,
};

use super::{PYTHON, RUST, Services, create_with_token, run};
use crate::storage::{bit_flips, data::copy};

const REQUEST_EVERY: Duration = Duration::from_millis(100);

/// Starts three nodes with these variables, and runs `fault` on the leader. Checks every claim meanwhile.
fn serve_through(environment: &[(&str, &std::ffi::OsStr)], fault: impl FnOnce(&mut Mesh, u64) + Send) {
    let text = |(name, value): &(&str, &std::ffi::OsStr)| ((*name).to_owned(), value.to_str().unwrap().to_owned());
    let options = Options {
        environment: environment.iter().map(text).collect(),
        ..Options::default()
    };
    let mut mesh = Mesh::start(options).unwrap();
    let names = [RUST, if cfg!(missing = "sdk") { "rust-2" } else { PYTHON }];
    names.iter().for_each(|name| create_with_token(&mesh, name));
    let mut services = Services::start(&mesh, &names);
    let (old, writer) = (leader(&mesh), client(&mesh, "operate"));
    thread::scope(|scope| {
        let mut written = Vec::new();
        let fault = scope.spawn(|| fault(&mut mesh, old));
        while !fault.is_finished() {
            for (name, service) in &mut services.0 {
                assert_ne!(service.epochs()[0], 0, "{name} has no claim:\n{}", service.log());
            }
            let (writer, id) = (writer.clone(), unique("peer"));
            written.push(scope.spawn(move || wait(writer.register_peer(peer_request(&id))).ok().map(|_| id)));
            thread::sleep(REQUEST_EVERY);
        }
        fault.join().unwrap_or_else(|failure| panic::resume_unwind(failure));
        let acknowledged = Vec::from_iter(written.into_iter().filter_map(|write| write.join().unwrap()));
        assert!(!acknowledged.is_empty());
        for id in acknowledged {
            let request = proto::v1::GetPeerRequest {
                id,
                ..Default::default()
            };
            wait(writer.get_peer(request)).unwrap();
        }
    });
    services.wait_until_serving(0);
}

fn wait_for_successor(mesh: &Mesh, old: u64) {
    wait_until(SOON, "another leader", || leader(mesh) != old).unwrap();
    register(mesh, &unique("after"));
}

fn probe(mesh: &Mesh, node: u64, path: &str) -> u16 {
    caller(mesh, node, Wire::H2, "read").get(path).status
}

/// Checks that the node has withdrawn, and that the status blames it alone.
fn assert_named(mesh: &Mesh, node: u64, cause: &str) {
    until_alarms(mesh, &[("SLOW", node)]);
    assert_eq!(probe(mesh, node, "/readyz"), 503);
    wait_for_successor(mesh, node);
    let status: serde_json::Value = serde_json::from_str(&run(mesh, "status -o json")).unwrap();
    let finding = &status["findings"][0];
    assert_eq!(status["health"], "degraded", "{status}");
    assert_eq!(
        finding["summary"],
        format!("node {node} is too slow to serve"),
        "{status}"
    );
    assert!(finding["detail"].as_str().unwrap().contains(cause), "{status}");
}

fn assert_recovers(mesh: &Mesh, node: u64) {
    until_alarms(mesh, &[]);
    wait_until(SOON, "readiness", || probe(mesh, node, "/readyz") == 200).unwrap();
    assert_eq!(probe(mesh, node, "/livez"), 200);
}

fn with_sick_disks(fault: impl FnOnce(&mut Mesh, u64, &dyn Fn(Fsync)) + Send) {
    let folder = tempfile::tempdir().unwrap();
    let disks = SickDisks::make(folder.path()).unwrap();
    serve_through(&disks.environment(), |mesh, old| {
        let pid = mesh.node(old).unwrap().pid;
        fault(mesh, old, &|fsync| disks.set(pid, fsync).unwrap());
    });
}

#[test]
fn leader_whose_disk_hangs_is_replaced_unready_and_then_not_live() {
    with_sick_disks(|mesh, old, set| {
        set(Fsync::Hangs);
        assert_named(mesh, old, "its disk");
        // This outlasts a lease.
        wait_until(2 * SOON, "a failed liveness probe", || {
            probe(mesh, old, "/livez") == 503
        })
        .unwrap();
        assert_named(mesh, old, "its disk has not finished a write");
        set(Fsync::Works);
        assert_recovers(mesh, old);
    });
}

#[test]
fn leader_that_runs_5_percent_of_the_time_gives_way() {
    serve_through(&[], |mesh, old| {
        let crawl = Crawl::start(mesh.node(old).unwrap().pid, Duration::from_millis(400)).unwrap();
        assert_named(mesh, old, "processor");
        assert_eq!(probe(mesh, old, "/livez"), 200);
        drop(crawl);
        assert_recovers(mesh, old);
    });
}

#[test]
fn leader_whose_fsync_fails_stops_with_exit_code_5() {
    with_sick_disks(|mesh, old, set| {
        set(Fsync::Fails);
        wait_until(SOON, "its exit", || mesh.logs().contains("ended with exit code 5")).unwrap();
        wait_for_successor(mesh, old);
    });
}

#[test]
fn leader_whose_clock_is_wrong_hands_over() {
    let folder = tempfile::tempdir().unwrap();
    let clock = Clock::make(folder.path()).unwrap();
    serve_through(&[], |mesh, node| {
        restart(mesh, node, |mesh| {
            mesh.restart_with(node, &clock.environment()).unwrap()
        });
        mesh.wait_ready(node, SOON).unwrap();
        run(mesh, &format!("leader transfer --to {node} --yes"));
        clock.set(15).unwrap();
        until_alarms(mesh, &[("CLOCK", node)]);
        wait_for_successor(mesh, node);
    });
}

#[test]
#[cfg_attr(missing = "ptrace", ignore = "needs ptrace")]
fn leader_with_a_flipped_bit_hands_over() {
    // By default, a scrub runs once an hour.
    serve_through(
        &[("MESHKIT_STORAGE__SCRUB_INTERVAL_MS", "500".as_ref())],
        |mesh, old| {
            let marked = "label-found-nowhere-else-01";
            bit_flips::label(mesh, "marked", marked);
            bit_flips::flip_memory(mesh, old, marked);
            until_alarms(mesh, &[("CORRUPT", old)]);
            wait_for_successor(mesh, old);
        },
    );
}

#[test]
fn leader_that_returns_as_an_old_copy_is_refused() {
    serve_through(&[], |mesh, node| {
        let (data, kept) = (mesh.node(node).unwrap().data.clone(), mesh.scratch().join("kept"));
        restart(mesh, node, |mesh| {
            copy(&data, &kept);
            mesh.restart(node).unwrap();
        });
        mesh.wait_ready(node, SOON).unwrap();
        run(mesh, &format!("leader transfer --to {node} --yes"));
        mesh.kill(node).unwrap();
        fs::remove_dir_all(&data).unwrap();
        copy(&kept, &data);
        mesh.restart(node).unwrap();
        assert_eq!(mesh.wait_for_exit(node, SOON).unwrap().unwrap().code(), Some(3));
        wait_for_successor(mesh, node);
    });
}

fn restart(mesh: &mut Mesh, node: u64, start: impl FnOnce(&mut Mesh)) {
    mesh.signal(node, Signal::TERM).unwrap();
    mesh.wait_for_exit(node, SOON).unwrap();
    start(mesh);
}
