//! Graceful shutdown with changes in flight. Every change gets a response, and no response invites a client to resend
//! an applied change.

use std::{
    collections::BTreeMap,
    fs,
    net::{SocketAddr, TcpStream},
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use bytes::Bytes;
use harness::{
    Mesh, Options, Programs, SOON,
    api::{
        audit::registered,
        clients::{address, caller, forwarding_caller, tls},
        load::Load,
        metrics::{counted, forwarded_requests},
        nodes::{follower, leader},
        records::{registration, unique},
        wire::{Caller, Reply, Wire, runtime, start_h2},
    },
    operator::restarts::{start_again, stop_before_leader_responds},
    presets::{mesh_of_one, pausable_leader},
    wait_until,
};
use http::Request;
use http_body_util::Full;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::StopOnDrop;

/// Concurrent changes per wire.
const CHANGES: usize = 8;

#[test]
fn stopping_follower_completes_the_changes_that_it_forwards() {
    let mut mesh = Mesh::start(pausable_leader()).unwrap();
    let mut all = Vec::new();
    for wire in Wire::ALL {
        let (led, via) = (leader(&mesh), follower(&mesh));
        let at = forwarding_caller(&mesh, via, wire);
        at.call("RegisterPeer", registration(&unique("first"))).ok();
        let before = forwarded_requests(&mesh, via);
        mesh.signal(led, Signal::STOP).unwrap();
        let changes: Vec<_> = (0..CHANGES)
            .map(|_| {
                let (at, id) = (at.clone(), unique("held"));
                all.push(id.clone());
                thread::spawn(move || at.try_call("RegisterPeer", registration(&id)))
            })
            .collect();
        let carries = || forwarded_requests(&mesh, via) >= before + CHANGES as u64;
        wait_until(SOON, "the changes to be forwarded", carries).unwrap();
        stop_before_leader_responds(&mut mesh, led, via);
        for change in changes {
            let answer = change.join().unwrap();
            let answer = answer.unwrap_or_else(|error| panic!("an answer over {wire:?} was lost: {error}"));
            answer.ok();
        }
        start_again(&mut mesh, via);
    }
    let registered = registered(&mesh);
    for id in all {
        assert_eq!(registered.get(&id), Some(&1), "{id}");
    }
    mesh.stop().unwrap();
}

#[test]
fn a_change_that_a_stopping_follower_cannot_finish_is_retryable_only_with_a_key() {
    let mut options = pausable_leader();
    let ends = ("MESHKIT_NODE__SHUTDOWN_TIMEOUT_MS".to_owned(), "3000".to_owned());
    options.environment.push(ends);
    let mut mesh = Mesh::start(options).unwrap();
    let (led, via) = (leader(&mesh), follower(&mesh));
    forwarding_caller(&mesh, via, Wire::H2)
        .call("RegisterPeer", registration(&unique("first")))
        .ok();
    let before = forwarded_requests(&mesh, via);
    mesh.signal(led, Signal::STOP).unwrap();
    let changes: Vec<_> = Wire::ALL
        .into_iter()
        .flat_map(|wire| [(wire, false), (wire, true)])
        .map(|(wire, keyed)| {
            let (at, id) = (forwarding_caller(&mesh, via, wire), unique("open"));
            let at = if keyed { at.with("idempotency-key", &id) } else { at };
            let sent = thread::spawn(move || at.try_call("RegisterPeer", registration(&id)));
            (wire, keyed, sent)
        })
        .collect();
    let carries = || forwarded_requests(&mesh, via) >= before + changes.len() as u64;
    wait_until(SOON, "the changes to be forwarded", carries).unwrap();
    mesh.signal(via, Signal::TERM).unwrap();
    for (wire, keyed, sent) in changes {
        let answer = sent.join().unwrap();
        let answer = answer.unwrap_or_else(|error| panic!("no answer over {wire:?}: {error}"));
        let refused = answer.refused("unavailable");
        assert_eq!(refused.json["retryable"] == true, keyed, "over {wire:?}: {refused:?}");
        assert!(refused.str("hint").contains("may have taken effect"), "{refused:?}");
        assert_eq!(refused.header("retry-after"), "", "{refused:?}");
        // gRPC clients may be configured to retry `UNAVAILABLE` automatically.
        let pushback = if keyed || wire.is_rest() { "" } else { "-1" };
        assert_eq!(refused.header("grpc-retry-pushback-ms"), pushback, "{refused:?}");
    }
    mesh.wait_for_exit(via, SOON).unwrap();
    mesh.signal(led, Signal::CONT).unwrap();
    mesh.stop().unwrap();
}

/// A client that has just connected may send its first request before it learns that the node is stopping.
#[test]
fn first_http2_request_is_served_or_cleanly_refused_while_node_stops() {
    let mut mesh = Mesh::start(Options {
        nodes: 1,
        environment: vec![("MESHKIT_NODE__SHUTDOWN_TIMEOUT_MS".to_owned(), "300000".to_owned())],
    })
    .unwrap();
    let (to, tls) = (address(&mesh, 1), tls(&mesh));
    let connect = async || tls.connect(&to.to_string(), b"h2").await.unwrap();
    let (first, _silent) = runtime().block_on(async { (connect().await, connect().await) });
    mesh.signal(1, Signal::TERM).unwrap();
    wait_until(SOON, "the port to be closed", || TcpStream::connect(to).is_err()).unwrap();
    let answer = runtime().block_on(async {
        let (mut send, _) = start_h2(first).await.unwrap();
        let request = Request::get("https://localhost/livez").body(Full::<Bytes>::default());
        send.send_request(request.unwrap()).await
    });
    let is_known = match &answer {
        Ok(answer) => answer.status() == 200,
        Err(error) => error.is_canceled() || format!("{error:?}").contains("GoAway"),
    };
    assert!(is_known, "{answer:?}");
    // The other client stays silent. The node does not wait for it until the deadline.
    mesh.wait_for_exit(1, SOON).unwrap();
    mesh.stop().unwrap();
}

/// Stops a node as soon as it has responded to a client's hello, and delays the rest of that handshake.
#[derive(Debug)]
struct StopInHandshake(Pid, SocketAddr);

impl rustls::KeyLog for StopInHandshake {
    fn log(&self, label: &str, _: &[u8], _: &[u8]) {
        if label == "SERVER_HANDSHAKE_TRAFFIC_SECRET" {
            tokio::task::block_in_place(|| {
                kill_process(self.0, Signal::TERM).unwrap();
                wait_until(SOON, "the port to be closed", || TcpStream::connect(self.1).is_err()).unwrap();
                thread::sleep(Duration::from_millis(400));
            });
        }
    }
}

#[test]
fn request_after_a_slow_handshake_is_served_or_cleanly_refused_while_node_stops() {
    for wire in [Wire::H3, Wire::H1] {
        let mut mesh = mesh_of_one();
        let pid = Pid::from_raw(mesh.node(1).unwrap().pid.cast_signed()).unwrap();
        let mut at = caller(&mesh, 1, wire, "operate");
        at.tls = at.tls.with_key_log(StopInHandshake(pid, address(&mesh, 1)));
        if let Err(error) = at.try_call("GetStatus", json!({})) {
            let is_refused = error.contains("takes no more requests") || error.contains("H3_REQUEST_REJECTED");
            assert!(is_refused, "over {wire:?}: {error}");
        }
        mesh.wait_for_exit(1, SOON).unwrap();
        mesh.stop().unwrap();
    }
}

/// Outcome of a change, as its client knows it.
#[derive(Debug, PartialEq, Eq)]
enum Known {
    Applied,
    /// The node had closed its port or connection, so the request never reached it.
    Unsent,
    /// The response is a retryable error.
    Refused(String),
    /// The response states that the change may have been applied.
    Open(String),
    Lost(String),
}

fn known(answer: Result<Reply, String>) -> Known {
    match answer {
        Ok(reply) if reply.is_ok() => Known::Applied,
        Ok(reply) if reply.json["retryable"] == true => Known::Refused(format!("{reply:?}")),
        Ok(reply) if matches!(reply.code(), "unavailable" | "deadline_exceeded") => Known::Open(format!("{reply:?}")),
        Ok(reply) => Known::Lost(format!("{reply:?}")),
        Err(error) => {
            // The connection failed, or HTTP itself reports that the request was not processed.
            let unsent = [
                "connecting:",
                "TLS:",
                "QUIC:",
                "HTTP/3:",
                "operation was canceled",
                "http2 error: connection error received: not a result of an error",
                "the server takes no more requests",
                "the request was aborted: H3_REQUEST_REJECTED",
            ];
            match unsent.iter().any(|begin| error.starts_with(begin)) {
                true => Known::Unsent,
                false => Known::Lost(error),
            }
        }
    }
}

/// Registers peers at each node in turn, except the one that is `away`, until `over` is set.
fn register_until(
    over: &AtomicBool,
    away: &AtomicU64,
    wire: Wire,
    nodes: &BTreeMap<u64, Caller>,
) -> Vec<(String, Wire, Known)> {
    let mut outcomes = Vec::new();
    let running = |(node, _): &(&u64, &Caller)| **node != away.load(Ordering::Relaxed);
    for (_, at) in nodes.iter().cycle().filter(running) {
        if over.load(Ordering::Relaxed) {
            break;
        }
        let id = unique("rolling");
        let outcome = known(at.try_call("RegisterPeer", registration(&id)));
        outcomes.push((id, wire, outcome));
    }
    outcomes
}

/// Registers peers with the CLI until `over` is set.
fn register_by_command(over: &AtomicBool, programs: &Programs, context: &Path) {
    while !over.load(Ordering::Relaxed) {
        let id = unique("typed");
        let arguments = ["peers", "register", &id, "--endpoint", "127.0.0.1:9000"];
        let context = ("MESH_CONTEXT", context.as_os_str());
        programs
            .run("mesh", arguments, &[context], Path::new("/"))
            .ok()
            .unwrap();
    }
}

#[test]
fn rolling_restart_under_load_fails_no_request_and_applies_nothing_twice() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    // Allows any number of registrations until all nodes are restarted.
    mesh.mesh(["config", "set", "limits.peers=1000000", "--yes"])
        .ok()
        .unwrap();
    let (over, away) = (AtomicBool::new(false), AtomicU64::new(0));
    let at_all = |wire: Wire, is_kept: bool| {
        let at = |node| {
            let at = forwarding_caller(&mesh, node, wire);
            (node, if is_kept { at.kept() } else { at })
        };
        (wire, mesh.ids().into_iter().map(at).collect::<BTreeMap<u64, Caller>>())
    };
    // Each wire has one client that connects per request, and three that keep their connection.
    let clients: Vec<_> = Wire::ALL
        .into_iter()
        .flat_map(|wire| [false, true, true, true].map(|is_kept| at_all(wire, is_kept)))
        .collect();
    let (programs, context) = (Programs::find().unwrap(), mesh.context("admin"));
    let sdk = Load::start(&mesh);
    let outcomes: Vec<(String, Wire, Known)> = thread::scope(|scope| {
        let (over, away, programs, context) = (StopOnDrop(&over), &away, &programs, &context);
        let (until, clients) = (over.0, clients.iter());
        let clients: Vec<_> = clients
            .map(|(wire, nodes)| scope.spawn(move || register_until(until, away, *wire, nodes)))
            .collect();
        scope.spawn(move || register_by_command(until, programs, context));
        for _ in 0..2 {
            for node in [follower(&mesh), leader(&mesh)] {
                mesh.signal(node, Signal::TERM).unwrap();
                away.store(node, Ordering::Relaxed);
                start_again(&mut mesh, node);
                away.store(0, Ordering::Relaxed);
                sdk.goes_on("the SDK");
            }
        }
        drop(over);
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    sdk.end();
    let registered = registered(&mesh);
    let applied = outcomes.iter().filter(|(_, _, known)| *known == Known::Applied).count();
    assert!(applied > 200, "only {applied} of {} were applied", outcomes.len());
    for (id, wire, known) in &outcomes {
        let times = registered.get(id).copied().unwrap_or_default();
        let wanted = match known {
            Known::Applied => 1,
            Known::Unsent => 0,
            Known::Refused(why) | Known::Open(why) | Known::Lost(why) => {
                panic!("a request over {wire:?} failed: {why}; applied {times} times")
            }
        };
        assert_eq!(times, wanted, "{id} over {wire:?} is {known:?} to its client");
    }
    // This includes the writes of the SDK and the CLI.
    let twice = registered.iter().find(|(_, times)| **times != 1);
    assert_eq!(twice, None);
    mesh.stop().unwrap();
}

#[test]
fn leadership_transfers_fail_no_request() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let (over, served) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let (over, served, mesh) = (StopOnDrop(&over), &served, &mesh);
        let client = |node, wire| {
            let (until, forwarding) = (over.0, forwarding_caller(mesh, node, wire).kept());
            let redirecting = caller(mesh, node, wire, "admin").kept();
            scope.spawn(move || {
                while !until.load(Ordering::Relaxed) {
                    forwarding.call("RegisterPeer", registration(&unique("forwarded"))).ok();
                    for read in ["GetConfig", "ListShardLoads", "ExplainRebalancer"] {
                        redirecting.call(read, json!({})).ok();
                    }
                    let reply = redirecting.call("RegisterPeer", registration(&unique("redirected")));
                    assert!(reply.is_ok() || reply.code() == "not_leader", "{reply:?}");
                    served.fetch_add(1, Ordering::Relaxed);
                }
            })
        };
        let wires = mesh
            .ids()
            .into_iter()
            .flat_map(|node| [(node, Wire::H2), (node, Wire::Grpc)]);
        let clients: Vec<_> = wires.map(|(node, wire)| client(node, wire)).collect();
        for to in mesh.ids().into_iter().cycle().take(12) {
            let before = served.load(Ordering::Relaxed);
            forwarding_caller(mesh, to, Wire::H2)
                .call("TransferLeadership", json!({ "to": to }))
                .ok();
            let goes_on = || served.load(Ordering::Relaxed) > before + clients.len() as u64;
            let has_failed = || clients.iter().any(|client| client.is_finished());
            wait_until(SOON, "more requests", || goes_on() || has_failed()).unwrap();
        }
    });
    assert_eq!(registered(&mesh).into_values().max(), Some(1));
    mesh.stop().unwrap();
}

#[test]
fn stopping_leader_responds_to_its_own_changes() {
    let mut mesh = Mesh::start(pausable_leader()).unwrap();
    let led = leader(&mesh);
    let others: Vec<u64> = mesh.ids().into_iter().filter(|node| *node != led).collect();
    // One is the request for the metrics.
    let under_way = |mesh: &Mesh| counted(mesh, led, &["meshkit_api_requests_in_flight "]) - 1;
    for node in &others {
        mesh.signal(*node, Signal::STOP).unwrap();
    }
    let changes: Vec<_> = Wire::ALL
        .into_iter()
        .map(|wire| {
            let (at, id) = (caller(&mesh, led, wire, "admin"), unique("own"));
            let sent = id.clone();
            (
                id,
                wire,
                thread::spawn(move || at.try_call("RegisterPeer", registration(&sent))),
            )
        })
        .collect();
    wait_until(SOON, "the changes to be proposed", || {
        under_way(&mesh) >= changes.len() as u64
    })
    .unwrap();
    let log = mesh.node(led).unwrap().log.clone();
    let stops = || fs::read_to_string(&log).unwrap().contains("the node stops");
    mesh.signal(led, Signal::TERM).unwrap();
    wait_until(SOON, "the leader to begin to stop", stops).unwrap();
    for node in &others {
        mesh.signal(*node, Signal::CONT).unwrap();
    }
    let outcomes: Vec<_> = changes
        .into_iter()
        .map(|(id, wire, sent)| (id, wire, known(sent.join().unwrap())))
        .collect();
    let registered = registered(&mesh);
    for (id, wire, known) in outcomes {
        let times = registered.get(&id).copied().unwrap_or_default();
        let fits = match &known {
            Known::Applied => times == 1,
            Known::Unsent | Known::Refused(_) => times == 0,
            // The others may have elected a leader that never received the change.
            Known::Open(_) => times <= 1,
            Known::Lost(_) => false,
        };
        assert!(fits, "over {wire:?}: {known:?}, applied {times} times");
    }
    start_again(&mut mesh, led);
    mesh.stop().unwrap();
}
