//! A move whose steps are acknowledged by hand, over every wire.

use harness::{
    Mesh, SOON,
    api::{
        clients::caller,
        heartbeats::Alive,
        nodes::{admin, leader},
        wire::{Caller, Wire},
    },
    presets::stable_leader,
    wait_until,
};
use serde_json::{Value, json};

use super::placed::{Placed, WIRES};

/// An exclusive move between two live peers: the target prepares, the source stops, the owner switches. Only these
/// peers may acknowledge.
#[test]
fn a_move_waits_for_its_peers() {
    let mesh = &Mesh::start(stable_leader()).unwrap();
    // A plan for the new peers would even out these moves, and no peer would acknowledge its own.
    mesh.mesh(["config", "set", "rebalance.newcomers=off", "--yes"])
        .ok()
        .unwrap();
    let placed = Placed::on(mesh, 16);
    let peers = placed.peers.each_ref().map(String::as_str);
    let alive = Alive::begin(mesh, &peers);
    for (shard, wire) in (0..).zip(WIRES) {
        let at = admin(mesh);
        let before = at.call("GetShard", placed.shard(shard)).ok();
        let source = before.str("owner").to_owned();
        let target = peers.into_iter().find(|peer| *peer != source).unwrap();
        let as_peer = |peer: &str| -> Caller { caller(mesh, leader(mesh), wire, "read").bearer(&alive.tokens[peer]) };
        let ask = json!({ "to": target, "reason": "closer", "ticket": "T-2" });
        let moving = at.call("MoveShard", placed.with(shard, ask)).ok();
        assert_eq!((moving.str("status"), moving.str("owner")), ("MOVING", source.as_str()));
        assert_eq!(moving.json["moving"]["step"], "PREPARING", "{moving:?}");
        let said = |step: &str, token: &Value| {
            let begun = &moving.json["moving"]["begun"];
            placed.with(shard, json!({ "begun": begun, "step": step, "token": token }))
        };
        let token = &before.json["token"];
        as_peer(&source)
            .call("AcknowledgeMove", said("PREPARING", token))
            .refused("not_waited_for");
        as_peer(target)
            .call("AcknowledgeMove", said("STOPPING", token))
            .refused("move_over");
        let old = json!({ "meshEpoch": 1, "shardEpoch": 0 });
        let stale = as_peer(target)
            .call("AcknowledgeMove", said("PREPARING", &old))
            .refused("stale_token");
        let current = token["shardEpoch"].as_u64().unwrap();
        assert_eq!(
            (stale.str("measured"), stale.str("limit")),
            ("1.0", format!("1.{current}").as_str()),
            "{stale:?}"
        );
        at.call("PauseShard", placed.shard(shard)).refused("shard_transition");
        let stopping = as_peer(target).call("AcknowledgeMove", said("PREPARING", token)).ok();
        assert_eq!(
            (&stopping.json["moving"]["step"], stopping.str("owner")),
            (&json!("STOPPING"), source.as_str())
        );
        let moved = as_peer(&source).call("AcknowledgeMove", said("STOPPING", token)).ok();
        assert_eq!(
            (moved.str("status"), moved.str("owner")),
            ("ACTIVE", target),
            "{moved:?}"
        );
        assert_eq!(
            moved.json["token"],
            json!({ "meshEpoch": 1, "shardEpoch": current + 1 })
        );
        // Cancels a second move.
        let back = at.call("MoveShard", placed.with(shard, json!({ "to": source }))).ok();
        assert_eq!(back.str("status"), "MOVING");
        let stays = caller(mesh, leader(mesh), wire, "operate")
            .call("CancelMove", placed.shard(shard))
            .ok();
        assert_eq!((stays.str("status"), stays.str("owner")), ("ACTIVE", target));
        let over = at.call("CancelMove", placed.shard(shard)).refused("move_over");
        assert_eq!(over.str("measured"), "no move", "{over:?}");
    }
    let counted = || {
        let text = caller(mesh, leader(mesh), Wire::H2, "observe")
            .get("/metrics")
            .ok()
            .text;
        let has = |sample: &str| text.lines().any(|line| line.starts_with(sample));
        has("meshkit_shard_moves_total{end=\"moved\"}") && has("meshkit_shard_moves_total{end=\"cancelled\"}")
    };
    wait_until(SOON, "the moves to be counted", counted).unwrap();
}
