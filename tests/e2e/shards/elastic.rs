//! Elastic namespaces, as an operator uses them through `mesh`.

use harness::{
    Mesh, Output, SOON,
    api::{audit::verify_audit, nodes::admin},
    presets::mesh_of_one,
    wait_until,
};
use serde_json::{Value, json};

fn run(mesh: &Mesh, line: &str) -> Output {
    mesh.mesh(line.split(' '))
}

fn json_of(mesh: &Mesh, line: &str) -> Value {
    run(mesh, &format!("{line} -o json")).ok().unwrap().json().unwrap()
}

fn shards(mesh: &Mesh) -> Vec<Value> {
    let mut list = json_of(mesh, "shards list --namespace orders");
    serde_json::from_value(list["items"].take()).unwrap()
}

/// Starts a mesh whose service `shop` has the fixed namespace `carts` and the elastic one `orders`.
///
/// Its peers `a` and `b` stay alive, and never acknowledge a move. No shard is resized automatically.
fn start() -> Mesh {
    let mesh = mesh_of_one();
    let patience = "config set presence.lease=60s presence.suspect_after=10m --yes";
    run(&mesh, patience).ok().unwrap();
    let fixed = "namespaces create carts --service shop --shards 1 --wait";
    run(&mesh, fixed).ok().unwrap();
    let admin = admin(&mesh);
    for (id, port) in [("a", 1), ("b", 2)] {
        let endpoints = [format!("127.0.0.1:{port}")];
        let join = json!({ "service": "shop", "id": id, "endpoints": endpoints, "acceptsRanges": true });
        let peer = admin.clone().bearer(admin.call("JoinPeer", join).ok().str("secret"));
        let is_alive = || peer.call("Heartbeat", json!({ "id": id })).ok().str("health") == "ALIVE";
        wait_until(SOON, "the peer to be alive", is_alive).unwrap();
    }
    let elastic = "namespaces create orders --service shop --cut-bits 16 --rebalance off --wait";
    run(&mesh, elastic).ok().unwrap();
    let is_owned = || shards(&mesh).iter().all(|shard| shard["owner"] != "");
    wait_until(SOON, "the shards to have owners", is_owned).unwrap();
    mesh
}

#[test]
fn key_is_isolated_and_merged_back_under_rising_tokens() {
    let mesh = start();
    let locate = || json_of(&mesh, "shards locate orders customer-17");
    let parent = locate();
    let split = "shards split orders --key customer-17";
    let previewed = run(&mesh, &format!("{split} --dry-run")).ok().unwrap().stdout;
    assert!(previewed.contains("would be split into 3 shards"), "{previewed}");
    assert_eq!(locate(), parent);

    let once = format!("{split} --idempotency-key before-the-sale");
    run(&mesh, &once).ok().unwrap();
    let isolated = locate();
    let bucket = json!({ "first": "bb9f000000000000", "last": "bb9fffffffffffff" });
    assert_eq!((&isolated["range"], &isolated["owner"]), (&bucket, &parent["owner"]));
    let again = run(&mesh, &once).ok().unwrap().stdout;
    assert_eq!(again, "shard/orders/17 unchanged: it is the key's own shard\n");

    let left = json_of(&mesh, "shards merge orders/17 orders/16");
    let rest = format!("shards merge orders/{} orders/18", left["shards"][0]["shard"]);
    run(&mesh, &rest).ok().unwrap();
    let merged = locate();
    assert_eq!(merged["range"], parent["range"]);
    let epochs = [parent, isolated, merged].map(|shard| shard["token"]["shardEpoch"].as_u64().unwrap());
    assert!(epochs[0] < epochs[1] && epochs[1] < epochs[2], "{epochs:?}");

    let watched = run(&mesh, "shards list --namespace orders --watch --for 1s");
    assert_eq!(watched.ok().unwrap().stdout.matches(", range ").count(), 16);
    let paused = run(&mesh, "shards pause orders --all").ok().unwrap().stdout;
    assert_eq!(paused, "namespace/orders: 16 shards paused\n");
    let changed = json_of(&mesh, "namespaces policy orders --readers-max 4");
    assert_eq!(changed["elastic"], json!({ "cutBits": 16, "readersMax": 4 }));
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

#[test]
fn bad_splits_and_merges_get_typed_refusals_and_change_nothing() {
    let mesh = start();
    let placed = shards(&mesh);
    let apart = (0..14)
        .find(|at| placed[*at]["owner"] != placed[at + 1]["owner"])
        .unwrap();
    let to = if placed[15]["owner"] == "a" { "b" } else { "a" };
    run(&mesh, &format!("shards move orders/15 --to {to}")).ok().unwrap();
    let before = shards(&mesh);
    let across_owners = format!("merge orders/{apart} orders/{}", apart + 1);
    let eight_cuts = (1..=8).map(|at| format!("1{at}00000000000000")).collect::<Vec<_>>();
    let too_many = format!("split orders/1 --at {}", eight_cuts.join(","));
    for (line, code) in [
        ("split orders/1 --at 2000000000000000", "invalid_argument"),
        ("split orders/1 --at 1000000000000000", "invalid_argument"),
        (
            "split orders/1 --at 1800000000000000 1400000000000000",
            "invalid_argument",
        ),
        (
            "split orders/1 --at 1800000000000000 1800000000000000",
            "invalid_argument",
        ),
        // This cut is finer than `--cut-bits` allows.
        ("split orders/1 --at 1800000000000001", "invalid_argument"),
        ("split orders/1 --at 18", "invalid_argument"),
        (&too_many, "invalid_argument"),
        ("split orders/1 --key customer-17", "invalid_argument"),
        ("split orders/1 --if-match stale", "etag_mismatch"),
        ("split orders/16", "not_found"),
        ("split orders/15", "shard_transition"),
        ("split carts/0", "namespace_not_elastic"),
        ("split carts --key customer-17", "namespace_not_elastic"),
        (&across_owners, "owners_differ"),
        ("merge orders/1 orders/3", "shards_not_adjacent"),
        ("merge orders/1 orders/1", "shards_not_adjacent"),
        ("merge orders/1 orders/16", "not_found"),
    ] {
        let output = run(&mesh, &format!("shards {line} -o json"));
        let problem: Value = serde_json::from_str(&output.stderr).unwrap_or_else(|_| panic!("{line}: {output:?}"));
        assert_eq!(problem["code"], code, "{line}: {problem}");
        assert_ne!(problem["hint"], "", "{line}: {problem}");
    }
    assert_eq!(shards(&mesh), before);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

/// `mesh shards split` has a `--key` of its own, so the certificate's key has two other places.
#[test]
fn split_takes_the_key_of_a_client_certificate() {
    let mesh = mesh_of_one();
    for line in [
        "--cert tls.crt --key absent.key shards split orders --key customer-17",
        "shards split orders --key customer-17 --cert tls.crt --cert-key absent.key",
    ] {
        let line = line.replace("tls.crt", mesh.info().ca.to_str().unwrap());
        let output = run(&mesh, &line);
        assert!(output.stderr.contains("absent.key"), "{line}: {output:?}");
    }
    mesh.stop().unwrap();
}
