//! Faults of the leader's machine, while two services serve and a client writes. No owner may stop.

use std::{
    ffi::OsStr,
    fs,
    net::{TcpStream, UdpSocket},
    thread,
    time::{Duration, Instant},
};

use harness::{
    Clock, Mesh, Options, SOON,
    api::{
        clients::{address, caller, forwarding_caller},
        nodes::{follower, leader},
        records::{register, registration, unique},
        wire::Wire,
    },
    operator::{alarms::until_alarms, restarts::stop_node},
    sickness::{Crawl, Fsync, SickDisks},
    wait_until,
};
use serde_json::Value;

use super::{
    run,
    serving::{LEASE, Serving, start_both},
};
use crate::storage::data::copy;

/// Starts three nodes with these variables, and runs `fault` on the leader.
fn serve_through(environment: &[(&str, &OsStr)], fault: impl FnOnce(&mut Mesh, u64)) {
    let text = |(name, value): &(&str, &OsStr)| ((*name).to_owned(), value.to_str().unwrap().to_owned());
    let options = Options {
        environment: environment.iter().map(text).collect(),
        ..Options::default()
    };
    let mut mesh = Mesh::start(options).unwrap();
    let (serving, old) = (Serving::start(&mesh), leader(&mesh));
    fault(&mut mesh, old);
    serving.assert_unharmed();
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
    let mut status = Value::Null;
    let named = wait_until(SOON, "the cause", || {
        status = serde_json::from_str(&run(mesh, "status -o json")).unwrap();
        let detail = status["alarms"][0]["detail"].as_str();
        // The successor warns of the election until it has heard all owners.
        let mut findings = status["findings"].as_array().unwrap().iter();
        detail.is_some_and(|detail| detail.contains(cause)) && findings.all(|found| found["name"] != "LEADER_CHANGED")
    });
    assert!(named.is_ok(), "{status}");
    // The two services have one endpoint.
    let findings = status["findings"].as_array().unwrap().iter();
    let findings = findings.filter(|found| found["name"] != "ENDPOINT_SHARED");
    let findings = Vec::from_iter(findings.map(|found| format!("{} {}", found["severity"], found["summary"])));
    assert_eq!(findings, [format!(r#""warning" "node {node} is too slow to serve""#)]);
}

fn assert_recovers(mesh: &Mesh, node: u64) {
    until_alarms(mesh, &[]);
    wait_until(SOON, "readiness", || probe(mesh, node, "/readyz") == 200).unwrap();
    assert_eq!(probe(mesh, node, "/livez"), 200);
}

fn with_sick_disks(fault: impl FnOnce(&mut Mesh, u64, &dyn Fn(Fsync))) {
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
fn blocked_log_output_of_all_nodes_stops_no_owner_and_is_written_later() {
    let folder = tempfile::tempdir().unwrap();
    let disks = SickDisks::make(folder.path()).unwrap();
    serve_through(&disks.environment(), |mesh, node| {
        let set = |fsync| {
            for node in mesh.ids() {
                disks.set(mesh.node(node).unwrap().pid, fsync).unwrap();
            }
        };
        set(Fsync::LogHangs);
        let writer = forwarding_caller(mesh, node, Wire::H2);
        let reply = writer.call("RegisterPeer", registration(&unique("logged"))).ok();
        // Until then, the owners may only have earlier leases.
        thread::sleep(LEASE);
        let log = || fs::read_to_string(&mesh.node(node).unwrap().log).unwrap();
        let is_logged = || log().contains(reply.header("mesh-request-id"));
        assert!(!is_logged());
        set(Fsync::Works);
        wait_until(SOON, "the access line", is_logged).unwrap();
    });
}

#[test]
fn leader_that_runs_5_percent_of_the_time_gives_way() {
    serve_through(&[], |mesh, old| {
        let crawl = Crawl::start(mesh.node(old).unwrap().pid, Duration::from_millis(200)).unwrap();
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

#[test]
fn floods_of_requests_connections_and_datagrams_at_the_leader_stop_no_owner() {
    serve_through(&[], |mesh, node| {
        let (to, end) = (address(mesh, node), Instant::now() + LEASE);
        let silent = Vec::from_iter((0..200).map(|_| TcpStream::connect(to).unwrap()));
        let (socket, reader) = (
            UdpSocket::bind("127.0.0.1:0").unwrap(),
            caller(mesh, node, Wire::H2, "read").kept(),
        );
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    while Instant::now() < end {
                        socket.send_to(&[0xc0; 1_200], to).unwrap();
                        let status = reader.get("/meshkit/peers").status;
                        assert!([200, 429].contains(&status), "{status}");
                    }
                });
            }
        });
        drop(silent);
    });
}

#[test]
fn owners_stop_without_a_majority_and_resume_with_it() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let mut services = start_both(&mesh);
    let (old, other) = (leader(&mesh), follower(&mesh));
    mesh.kill(old).unwrap();
    mesh.kill(other).unwrap();
    services.wait_until("outage", |service| service.epochs() == [0, 0]);
    let status = mesh.mesh(["status"]);
    assert!(
        !status.success() && status.stdout.contains("writes have stopped"),
        "{status:?}"
    );
    mesh.restart(old).unwrap();
    services.wait_until_serving(0);
}

fn restart(mesh: &mut Mesh, node: u64, start: impl FnOnce(&mut Mesh)) {
    stop_node(mesh, node);
    start(mesh);
}
