//! The node of `samples/scorer`: a third party's scorer changes plans, simulations and reshapes.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use harness::{
    Mesh, SOON,
    api::{
        clients::{caller, wait},
        credentials::as_peer,
        nodes::{admin, follower},
        records::{create_active_namespace, register},
        wire::{Caller, Wire},
    },
    presets::stable_leader,
    wait_for, wait_until,
};
use proto::v1::HeartbeatRequest;
use serde_json::{Value, json};

/// Peers, and the GiB of memory that each uses. All report the same load.
const PEERS: [(&str, u64); 4] = [("full", 12), ("lean-1", 2), ("lean-2", 2), ("lean-3", 2)];

/// Sends heartbeats until the returned sender is dropped.
fn send_heartbeats(mesh: &Mesh, peer: &str, memory_gib: u64) -> mpsc::Sender<()> {
    register(mesh, peer);
    let sdk = as_peer(mesh, peer);
    let telemetry = [("memory_bytes", memory_gib), ("memory_limit_bytes", 16)];
    let request = HeartbeatRequest {
        id: peer.to_owned(),
        capacity: 1_000,
        load: 100,
        telemetry: telemetry.map(|(name, gib)| (name.to_owned(), gib << 30)).into(),
        ..HeartbeatRequest::default()
    };
    let (stop, stopped) = mpsc::channel();
    std::thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(400)) == Err(RecvTimeoutError::Timeout) {
            // The next heartbeat makes up for one that fails.
            drop(wait(sdk.heartbeat(request.clone())));
        }
    });
    stop
}

/// Returns one field of every item in a list.
fn column<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    list.as_array()
        .into_iter()
        .flatten()
        .map(|item| item[field].as_str().unwrap())
        .collect()
}

fn draft(at: &Caller) -> Value {
    wait_for(SOON, "a plan", || {
        let reply = at.send("POST", "/meshkit/rebalance-plans", &json!({"dryRun": true}));
        reply.is_ok().then_some(reply.json)
    })
    .unwrap()
}

#[test]
fn third_party_scorer_changes_the_plan_once_it_has_a_weight() {
    let mesh = Mesh::start_as(stable_leader(), "meshkit-sample-scorer").unwrap();
    let set = |setting: &str| mesh.mesh(["config", "set", setting, "--yes", "--reason", "test"]);
    set("rebalance.newcomers=off").ok().unwrap();
    let _heartbeats = PEERS.map(|(peer, memory_gib)| send_heartbeats(&mesh, peer, memory_gib));
    let at = admin(&mesh);
    wait_until(SOON, "live peers", || {
        column(&at.get("/meshkit/peers").json["items"], "health") == ["ALIVE"; 4]
    })
    .unwrap();
    let namespace = create_active_namespace(&mesh, 64);
    let at_follower = caller(&mesh, follower(&mesh), Wire::H2, "admin");
    let drain_fills_full_peer = || {
        let simulation = at_follower
            .send("POST", "/meshkit/shards:simulate", &json!({"without": ["lean-3"]}))
            .ok();
        column(&simulation.json["changes"], "ownerAfter").contains(&"full")
    };

    let plan = draft(&at);
    assert!(column(&plan["moves"], "from").is_empty(), "{plan}");
    assert!(drain_fills_full_peer());

    let refused = set("rebalance.weight.disk=100");
    assert!(!refused.success() && refused.stderr.contains("memory"), "{refused:?}");
    set("rebalance.weight.memory=100").ok().unwrap();

    let plan = draft(&at);
    let sources = column(&plan["moves"], "from");
    assert!(
        sources.len() >= 4 && sources.iter().all(|peer| *peer == "full"),
        "{plan}"
    );
    assert_eq!(
        at.get("/meshkit/rebalancer:explain").ok().json["scorers"]["memory"],
        100
    );
    assert!(!drain_fills_full_peer());

    // By count, a reshape would now move many shards to the full peer, and exceed a ceiling of 0.
    at.send("PATCH", "/meshkit/peers/full", &json!({"weight": 400})).ok();
    for wire in [Wire::H2, Wire::Grpc] {
        let reshape = json!({"id": namespace, "dryRun": true, "movedPermilleMax": 0});
        at_follower.clone().over(wire).call("ReshapeNamespace", reshape).ok();
    }
    mesh.stop().unwrap();
}
