//! Claims, reads and hand-overs at the layer.

use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use harness::{
    SOON,
    api::clients::{client, wait},
    wait_until,
};
use meshkit::{
    Peer,
    layer::{Options, ShardLayer},
};

use super::{LayeredService, send};
use crate::services::{agents::PATIENCE, run};

#[test]
fn layer_logs_requests_and_counts_keys_if_asked() {
    let (fleet, log) = (LayeredService::new(1), tempfile::NamedTempFile::new().unwrap());
    let server = fleet.start_with(SOON, |options| {
        (options.access_log, options.counts_keys) = (Some(log.path().to_owned()), true);
    });
    assert_eq!(send(&server.address, "/echo/k").0, 200);
    assert!(server.layer.hot_keys().unwrap().ends_with(r#" "k""#));
    wait(server.layer.leave()).unwrap();
    let line: serde_json::Value = serde_json::from_reader(log).unwrap();
    assert_eq!([&line["path"], &line["outcome"]], ["/echo/{key}", "local"]);
}

#[test]
fn a_request_at_any_server_reaches_the_owner_with_its_claim() {
    let fleet = LayeredService::new(1);
    let owner = fleet.start(SOON);
    let served = send(&owner.address, "/echo/k");
    let token = owner.layer.member().claim("k").unwrap().token;
    assert_eq!(served, (200, format!("{token} body")));
    let other = fleet.start(SOON);
    assert_eq!(send(&other.address, "/echo/k"), served);
    assert!(other.layer.metrics().contains(r#",outcome="forwarded"} 1"#));
    assert_eq!(send(&other.address, "/echo").0, 400);
    assert_eq!(send(&other.address, "/readyz").0, 200);

    let join = Peer::join("web", "127.0.0.1:1");
    let refusal = wait(ShardLayer::join(join, Options::key("path:0"))).err().unwrap();
    assert!(refusal.hint().contains("count from 1"), "{refusal}");
}

#[test]
fn only_a_read_has_a_read_claim_and_its_owner_also_has_the_token() {
    let fleet = LayeredService::new(1);
    let owner = fleet.start(SOON);
    assert_eq!(send(&owner.address, "/read/k"), (200, "Some(false)".to_owned()));
    assert_eq!(send(&owner.address, "/write/k"), (200, "None".to_owned()));
}

#[test]
fn peer_that_had_no_request_reads_a_hot_key_without_a_token_and_gets_no_write() {
    let fleet = LayeredService::with_flags("--readers-max 1");
    let servers = [fleet.start(SOON), fleet.start(SOON)];
    wait_until(PATIENCE, "a read on a reader", || {
        let mut responses = (0..50).map(|_| send(&servers[0].address, "/read/hot"));
        responses.any(|(status, body)| {
            assert_eq!(status, 200, "{body}");
            body == "Some(true)"
        })
    })
    .unwrap();
    for server in &servers {
        assert_eq!(send(&server.address, "/write/hot"), (200, "None".to_owned()));
    }
}

#[test]
fn rolling_restarts_fail_no_request_and_lose_no_update() {
    let (fleet, is_done) = (LayeredService::new(12), AtomicBool::new(false));
    let (entry, mut last) = (fleet.start(SOON), fleet.start(SOON));
    let client = |number: usize| {
        let (key, mut sent) = (format!("k{number}"), 0);
        while !is_done.load(Ordering::Relaxed) {
            assert_eq!(send(&entry.address, &format!("/count/{key}")), (200, String::new()));
            sent += 1;
        }
        (key, sent)
    };
    let sent = thread::scope(|scope| {
        let clients = Vec::from_iter((0..8).map(|number| scope.spawn(move || client(number))));
        let restarts = (0..3).try_for_each(|_| {
            wait_until(3 * SOON, "shards", || !last.layer.member().shards().is_empty())
                .map_err(|error| error.to_string())?;
            let leaving = std::mem::replace(&mut last, fleet.start(SOON));
            wait(leaving.layer.leave()).map_err(|error| error.to_string())
        });
        is_done.store(true, Ordering::Relaxed);
        restarts.unwrap();
        BTreeMap::from_iter(clients.into_iter().map(|client| client.join().unwrap()))
    });
    assert_eq!(*fleet.store.counts.lock().unwrap(), sent);
}

#[test]
fn a_hand_over_waits_for_a_running_handler_and_serves_other_keys_meanwhile() {
    let fleet = LayeredService::new(1);
    let (owner, stalled, other) = fleet.stalled_pair(SOON);
    thread::scope(|scope| {
        scope.spawn(|| wait(owner.layer.leave()).unwrap());
        wait_until(SOON, "the move", || fleet.has_waiting_move()).unwrap();
        assert_eq!(send(&owner.address, "/readyz").0, 503);
        assert_eq!(send(&other.address, "/echo/other").0, 200);
        assert!(other.layer.member().shards().is_empty());
        fleet.store.stall[1].add_permits(1);
        assert_eq!(stalled.join().unwrap(), 200);
    });
    assert_eq!(send(&other.address, "/echo/k").0, 200);
    assert!(other.layer.member().claim("k").is_some());
}

#[test]
fn a_handler_that_outlasts_the_hand_over_is_dropped() {
    let fleet = LayeredService::new(1);
    let (owner, stalled, other) = fleet.stalled_pair(Duration::from_millis(200));
    wait(owner.layer.leave()).unwrap();
    assert_eq!(stalled.join().unwrap(), 502);
    // A handler that still waited would take the permit.
    fleet.store.stall[1].add_permits(1);
    assert_eq!(fleet.store.stall[1].available_permits(), 1);
    assert_eq!(send(&other.address, "/echo/k").0, 200);
}

#[test]
fn a_hand_over_waits_for_the_body_of_a_response_whose_client_has_left() {
    let fleet = LayeredService::new(1);
    let owner = fleet.start(SOON);
    assert_eq!(send(&owner.address, "/count/k").0, 200);
    let other = fleet.start(SOON);
    let mut connection = std::net::TcpStream::connect(&other.address).unwrap();
    connection.set_read_timeout(Some(SOON)).unwrap();
    connection
        .write_all(b"POST /late/k HTTP/1.1\r\nHost: h\r\n\r\n")
        .unwrap();
    connection.read_exact(&mut [0; 12]).unwrap();
    drop(connection);
    wait(owner.layer.leave()).unwrap();
    assert_eq!(send(&other.address, "/count/k").0, 200);
    assert_eq!(fleet.store.counts.lock().unwrap()["k"], 3);
}

#[test]
fn slow_handler_finishes_when_an_overlapping_hand_over_does_not_wait() {
    let fleet = LayeredService::with_flags("--shards 1 --hand-off overlap");
    // The handler takes 3 s, which is three times the drain.
    let owner = fleet.start(Duration::from_secs(1));
    wait_until(SOON, "the shard", || owner.layer.member().claim("k").is_some()).unwrap();
    let other = fleet.start(SOON);
    wait(other.layer.member().placeable());

    thread::scope(|scope| {
        let slow = scope.spawn(|| send(&owner.address, "/late/k"));
        wait_until(SOON, "the request", || {
            owner.layer.metrics().contains(r#"outcome="local"} 1"#)
        })
        .unwrap();
        wait(owner.layer.leave()).unwrap();
        assert_eq!(slow.join().unwrap(), (200, "saved".to_owned()));
    });
    assert!(other.layer.member().claim("k").is_some());
}

#[test]
fn layer_takes_its_key_from_the_namespace_and_may_not_contradict_it() {
    let fleet = LayeredService::new(1);
    run(&fleet.mesh, "namespaces policy web --key path:2 --yes");
    let server = fleet.start_with(SOON, |options| options.keys.clear());
    assert_eq!(send(&server.address, "/echo/k").0, 200);

    let join = Peer::join("web", "127.0.0.1:1").client(client(&fleet.mesh, "admin"));
    let refusal = wait(ShardLayer::join(join, Options::key("path:1"))).err().unwrap();
    assert!(refusal.detail().contains("declares `--key path:2`"), "{refusal}");
}
