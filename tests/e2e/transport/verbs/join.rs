//! Rows for the calls of a joined peer.

use harness::api::records::unique;
use serde_json::json;

use super::{
    environment::{Ask, World},
    rows::{OUTDATED, Row, Rule, command, outdated},
};

const SERVICE: &str = "verbs-service";
/// The name under which every `LeavePeer` and `ReportUnsaved` case joins.
pub const LEAVER: &str = "verbs-leaver";

pub fn rows() -> Vec<Row> {
    vec![
        command(
            "JoinPeer",
            joining,
            Rule::By(|world| outdated(joining(world)), "revision_mismatch", OUTDATED),
        ),
        command(
            "ReportUnsaved",
            reporting,
            Rule::By(|world| outdated(reporting(world)), "revision_mismatch", OUTDATED),
        ),
        command(
            "LeavePeer",
            leaving,
            Rule::By(|world| outdated(leaving(world)), "revision_mismatch", OUTDATED),
        ),
    ]
}

fn joining(world: &World<'_>) -> Ask {
    if !world.make("admin", "GetNamespace", json!({ "id": SERVICE })).is_ok() {
        // The selector keeps the shard off these peers, which send no heartbeats.
        let namespace = json!({ "id": SERVICE, "service": SERVICE, "shards": 1, "selector": "of=none" });
        world.make("admin", "CreateNamespace", namespace).ok();
    }
    let (id, nonce) = (unique("verb"), format!("{}A=", "B".repeat(42)));
    let request = json!({ "service": SERVICE, "id": id, "endpoints": ["127.0.0.1:1"], "nonce": nonce });
    Ask::new(request, format!("peer/{id}"))
}

fn leaving(world: &World<'_>) -> Ask {
    // Frees the name, unless this is the first case.
    world.make("admin", "DeregisterPeer", json!({ "id": LEAVER }));
    let request = joining(world).and(json!({ "id": LEAVER })).request;
    let joined = world.make("admin", "JoinPeer", request).ok();
    Ask::new(json!({ "id": LEAVER }), format!("peer/{LEAVER}"))
        .by("joined")
        .with("authorization", format!("Bearer {}", joined.str("secret")))
}

fn reporting(world: &World<'_>) -> Ask {
    // A report that equals the last one would count as its retry.
    let all_keys = json!([{ "first": "0".repeat(16), "last": "f".repeat(16) }]);
    leaving(world).and(json!({ "namespace": SERVICE, "ranges": all_keys, "detail": unique("killed") }))
}
