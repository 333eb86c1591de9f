//! The rows of namespaces and shards.
//!
//! The peers of `rests` send no heartbeats, so their shards move at once. The two peers of `acts` send heartbeats, so a
//! move waits for them.

use std::sync::atomic::{AtomicU32, Ordering};

use harness::{
    Mesh, SOON,
    api::{heartbeats::Alive, nodes::admin, records::unique, wire::Caller},
    wait_until,
};
use serde_json::{Value, json};

use super::{
    environment::{Ask, World},
    rows::{Noted, OUTDATED, Row, Rule, command, outdated, read},
};

/// Enough for each call to use its own shard.
const SHARDS: u32 = 2_048;
/// An elastic namespace that only the rows resize.
const ELASTIC: &str = "elastic";
/// The peer that acknowledges.
pub const TARGET: &str = "acts-2";

/// The peers and namespaces that the rows need.
pub struct Prepared {
    pub alive: Alive,
    next: AtomicU32,
}

impl Prepared {
    /// Registers the peers, keeps two of them alive, and makes a namespace of each kind.
    pub fn on(mesh: &Mesh) -> Self {
        let admin = admin(mesh);
        for (id, of) in [
            ("rests-1", "rests"),
            ("rests-2", "rests"),
            ("acts-1", "acts"),
            (TARGET, "acts"),
        ] {
            let peer = json!({ "id": id, "endpoints": ["127.0.0.1:9000"], "labels": { "of": of } });
            make(&admin, "RegisterPeer", &peer);
        }
        let alive = Alive::begin(mesh, &["acts-1", TARGET]);
        for of in ["rests", "acts"] {
            let namespace = json!({
                "id": of, "shards": SHARDS, "selector": format!("of={of}"),
                "policy": { "movesMax": 10_000, "step": "3600s" },
            });
            make(&admin, "CreateNamespace", &namespace);
            let whole = || admin.call("GetNamespace", json!({ "id": of })).str("phase") == "ACTIVE";
            wait_until(SOON, "the shards to be made", whole).unwrap();
        }
        let namespace = json!({ "id": ELASTIC, "service": ELASTIC, "rebalance": { "enabled": false } });
        make(&admin, "CreateNamespace", &namespace);
        let whole = || admin.call("GetNamespace", json!({ "id": ELASTIC })).str("phase") == "ACTIVE";
        wait_until(SOON, "the shards to be made", whole).unwrap();
        Self {
            alive,
            next: AtomicU32::new(0),
        }
    }

    fn next(&self) -> u32 {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        assert!(next < SHARDS, "more calls than shards");
        next
    }
}

/// Creates a record. Retries, because a restarted node may have caused an election.
pub fn make(admin: &Caller, rpc: &str, request: &Value) {
    let is_made = || {
        let made = admin.call(rpc, request.clone());
        made.is_ok() || made.code() == "already_exists"
    };
    wait_until(SOON, "the rows' fixtures", is_made).unwrap();
}

fn of_shard(namespace: &str, shard: u32) -> Ask {
    let request = json!({ "namespace": namespace, "shard": shard });
    Ask::new(request, format!("shard/{namespace}/{shard}"))
}

/// Returns a request for an unused shard of `rests`.
fn resting(world: &World<'_>) -> Ask {
    of_shard("rests", world.shards.next())
}

/// Returns a request for a key of `rests`.
fn of_key(_: &World<'_>) -> Ask {
    let request = json!({ "namespace": "rests", "keyHash": "00000000000000ff" });
    Ask::new(request, "namespace/rests")
}

/// Applies `rpc` to an unused shard, and returns a request for that shard.
fn held(world: &World<'_>, rpc: &str) -> Ask {
    let ask = resting(world);
    world.make("admin", rpc, ask.request.clone()).ok();
    ask
}

/// Starts moving a shard to [`TARGET`]. Returns a request for the shard, and its record.
fn moving(world: &World<'_>) -> (Ask, Value) {
    loop {
        let ask = of_shard("acts", world.shards.next());
        let shard = world.make("admin", "GetShard", ask.request.clone()).ok();
        if shard.str("owner") != "acts-1" {
            continue;
        }
        let to = ask.clone().and(json!({ "to": TARGET }));
        let moving = world.make("admin", "MoveShard", to.request).ok();
        assert_eq!(moving.str("status"), "MOVING", "{moving:?}");
        return (ask, moving.json);
    }
}

/// Returns an acknowledgement whose token is `ahead` epochs past the shard's.
fn acknowledgment(world: &World<'_>, ahead: u64) -> Ask {
    let (ask, shard) = moving(world);
    let epoch = shard["token"]["shardEpoch"].as_u64().unwrap() + ahead;
    let token = json!({ "meshEpoch": shard["token"]["meshEpoch"], "shardEpoch": epoch });
    let begun = &shard["moving"]["begun"];
    ask.and(json!({ "begun": begun, "step": shard["moving"]["step"], "token": token }))
        .by("peer")
}

/// Splits a key's shard in the middle, and returns the numbers of the two halves.
fn halves(world: &World<'_>) -> [u32; 2] {
    let split = world.make("admin", "SplitShard", ranged(world).request).ok();
    [0, 1].map(|at| split.json["shards"][at]["shard"].as_u64().unwrap().try_into().unwrap())
}

/// Returns a request for the shard of a new key in [`ELASTIC`].
fn ranged(world: &World<'_>) -> Ask {
    let locate = json!({ "namespace": ELASTIC, "key": unique("key") });
    let located = world.make("admin", "LocateShard", locate).ok();
    of_shard(ELASTIC, located.json["shard"].as_u64().unwrap().try_into().unwrap())
}

fn of_namespace(id: &str) -> Ask {
    Ask::new(json!({ "id": id }), format!("namespace/{id}"))
}

/// Creates a namespace, waits until it is active, and returns a request for it.
fn whole(world: &World<'_>) -> Ask {
    let id = unique("verb");
    let made = json!({ "id": id, "shards": 1, "selector": "of=rests" });
    world.make("admin", "CreateNamespace", made).ok();
    let is_whole = || {
        world
            .make("admin", "GetNamespace", json!({ "id": id }))
            .ok()
            .str("phase")
            == "ACTIVE"
    };
    wait_until(SOON, "the namespace's shard", is_whole).unwrap();
    of_namespace(&id)
}

/// Returns a request that binds the store of a new namespace.
fn binding(world: &World<'_>) -> Ask {
    whole(world).and(json!({ "store": "first" }))
}

/// Returns a request for a new namespace that has a store.
fn bound(world: &World<'_>) -> Ask {
    let ask = whole(world);
    let request = json!({ "id": ask.request["id"], "store": "first" });
    world.make("admin", "BindStore", request).ok();
    ask
}

fn unused(world: &World<'_>) -> Ask {
    let ask = whole(world);
    let shard = json!({ "namespace": ask.request["id"], "shard": 0 });
    world.make("admin", "DisableShard", shard).ok();
    ask
}

pub fn rejected(ask: fn(&World<'_>) -> Ask, code: &'static str) -> Rule {
    Rule::By(ask, code, Noted::Rejected(code))
}

pub fn reads() -> Vec<Row> {
    vec![
        read("Heartbeat", |_| Ask::new(json!({ "id": TARGET }), "").by("peer")),
        read("ReportRequests", |_| of_namespace("rests")),
        read("ListPresence", |_| Ask::new(json!({ "limit": 3 }), "")),
        read("ListShardLoads", |_| {
            Ask::new(json!({ "namespace": "acts", "limit": 3 }), "")
        }),
        read("GetShardHeat", |_| Ask::new(json!({ "namespace": ELASTIC }), "")),
        read("ListServices", |_| Ask::new(json!({ "limit": 3 }), "")),
        read("GetService", |_| Ask::new(json!({ "name": ELASTIC }), "")),
        read("ExplainKey", |_| {
            Ask::new(json!({ "namespace": "rests", "key": "k" }), "")
        }),
        read("ListKeyAgents", |_| Ask::new(json!({ "namespace": "rests" }), "")),
        read("ListNamespaces", |_| Ask::new(json!({ "limit": 3 }), "")),
        read("GetNamespace", |_| of_namespace("rests")),
        read("GetForwardingKey", |_| of_namespace("rests")),
        read("ListShards", |_| Ask::new(json!({ "limit": 3, "owner": "acts-1" }), "")),
        read("GetShard", resting),
        read("LocateShard", |_| {
            Ask::new(json!({ "namespace": "rests", "key": "k" }), "")
        }),
        read("ListShardHistory", resting),
        read("DiffShards", |world| {
            let now = world.make("admin", "ListShards", json!({ "limit": 1 })).ok();
            Ask::new(json!({ "fromRevision": now.json["revision"] }), "")
        }),
        read("SimulateShards", |_| {
            Ask::new(json!({ "namespace": "rests", "without": ["rests-1"] }), "")
        }),
    ]
}

pub fn namespaces() -> Vec<Row> {
    vec![
        command(
            "CreateNamespace",
            |_| of_namespace(&unique("verb")).and(json!({ "shards": 1 })),
            rejected(|_| of_namespace("rests").and(json!({ "shards": 1 })), "already_exists"),
        ),
        command(
            "ReshapeNamespace",
            |world| whole(world).and(json!({ "replicas": 1 })),
            rejected(
                |_| of_namespace("rests").and(json!({ "shards": 7 })),
                "shard_count_fixed",
            ),
        ),
        command(
            "SetNamespacePolicy",
            |world| whole(world).and(json!({ "policy": { "step": "90s" } })),
            Rule::By(
                |_| outdated(of_namespace("rests").and(json!({ "policy": { "step": "90s" } }))),
                "revision_mismatch",
                OUTDATED,
            ),
        ),
        command(
            "BindStore",
            binding,
            Rule::By(|world| outdated(binding(world)), "revision_mismatch", OUTDATED),
        ),
        command(
            "ForgetStore",
            bound,
            Rule::By(|_| outdated(of_namespace("rests")), "revision_mismatch", OUTDATED),
        ),
        command(
            "RestartKey",
            of_key,
            Rule::By(|world| outdated(of_key(world)), "revision_mismatch", OUTDATED),
        ),
        command(
            "StopKey",
            of_key,
            Rule::By(|world| outdated(of_key(world)), "revision_mismatch", OUTDATED),
        ),
        command(
            "DeleteNamespace",
            unused,
            rejected(|_| of_namespace("rests"), "namespace_in_use"),
        ),
    ]
}

pub fn shards() -> Vec<Row> {
    vec![
        command(
            "MoveShard",
            |world| moved(world, false),
            rejected(|world| moved(world, true), "shard_there"),
        ),
        command("CancelMove", |world| moving(world).0, rejected(resting, "move_over")),
        command(
            "AcknowledgeMove",
            |world| acknowledgment(world, 0),
            rejected(|world| acknowledgment(world, 77), "stale_token"),
        ),
        command(
            "PauseShard",
            resting,
            rejected(|world| held(world, "DisableShard"), "shard_transition"),
        ),
        command(
            "ResumeShard",
            |world| held(world, "PauseShard"),
            rejected(|world| held(world, "DisableShard"), "shard_transition"),
        ),
        command(
            "DisableShard",
            resting,
            rejected(|world| moving(world).0, "shard_transition"),
        ),
        command(
            "EnableShard",
            |world| held(world, "DisableShard"),
            rejected(|world| held(world, "PauseShard"), "shard_transition"),
        ),
        command("SplitShard", ranged, rejected(resting, "namespace_not_elastic")),
        command(
            "MergeShards",
            |world| {
                let [left, right] = halves(world);
                of_shard(ELASTIC, left).and(json!({ "other": right }))
            },
            rejected(
                |world| resting(world).and(json!({ "other": SHARDS - 1 })),
                "namespace_not_elastic",
            ),
        ),
    ]
}

/// Returns a request to move a shard of `rests`: to its owner if `there` is true, else to the other peer.
fn moved(world: &World<'_>, there: bool) -> Ask {
    let ask = resting(world);
    let owner = world
        .make("admin", "GetShard", ask.request.clone())
        .ok()
        .str("owner")
        .to_owned();
    let to = if (owner == "rests-1") == there {
        "rests-1"
    } else {
        "rests-2"
    };
    ask.and(json!({ "to": to }))
}
