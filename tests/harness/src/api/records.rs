//! Creates and compares the records that most tests need.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use proto::v1::{CreateNamespaceRequest, GetNamespaceRequest, Operation, Peer, RegisterPeerRequest, namespace};
use serde_json::{Value, json};

use super::{
    clients::{client, wait},
    wire::Caller,
};
use crate::{Mesh, SOON, wait_for};

/// Returns a name that no other test uses.
pub fn unique(prefix: &str) -> String {
    static NUMBER: AtomicU64 = AtomicU64::new(1);
    format!("{prefix}-{}", NUMBER.fetch_add(1, Ordering::Relaxed))
}

/// Returns the SDK request that registers a peer.
pub fn peer_request(id: &str) -> RegisterPeerRequest {
    RegisterPeerRequest {
        id: id.to_owned(),
        endpoints: vec!["127.0.0.1:9000".to_owned()],
        ..RegisterPeerRequest::default()
    }
}

/// Registers a peer and returns its record.
pub fn register(mesh: &Mesh, id: &str) -> Peer {
    wait(client(mesh, "admin").register_peer(peer_request(id)))
        .unwrap()
        .message
}

/// Returns the JSON request that registers a peer.
pub fn registration(id: &str) -> Value {
    json!({ "id": id, "endpoints": ["127.0.0.1:9000"] })
}

/// Waits until an operation has ended, and returns it.
pub fn finished(mesh: &Mesh, id: &str) -> Operation {
    let client = client(mesh, "read");
    let mut version = 0;
    let deadline = std::time::Instant::now() + SOON;
    loop {
        assert!(std::time::Instant::now() < deadline, "operation {id} does not end");
        // Retries if a node dies during the poll.
        if let Ok(answer) = wait(client.wait_operation(id, version, Duration::from_secs(5))) {
            if answer.message.finished_at.is_some() {
                return answer.message;
            }
            version = answer.message.version;
        }
    }
}

/// Returns a record without its wall-clock times and without a dry run's preview.
pub fn timeless(record: &Value) -> Value {
    let mut record = record.clone();
    if let Value::Object(fields) = &mut record {
        for name in [
            "createdAt",
            "changedAt",
            "finishedAt",
            "waitingSince",
            "deadline",
            "preview",
        ] {
            fields.remove(name);
        }
    }
    record
}

/// Previews a change and commits it at the previewed revision. Both must produce the same record. Retries if another
/// write came first. Calls `between` before the commit.
pub fn dry_then_wet(at: &Caller, rpc: &str, request: &Value, between: impl Fn()) {
    for _ in 0..50 {
        let mut dry = request.clone();
        dry["dryRun"] = json!(true);
        let dry = at.call(rpc, dry).ok();
        assert_eq!(dry.header("mesh-dry-run"), "true", "{dry:?}");
        between();
        let mut commit = request.clone();
        commit["ifRevision"] = dry.revision().into();
        let wet = at.call(rpc, commit);
        if wet.code() != "revision_mismatch" {
            assert_eq!(timeless(&wet.ok().json), timeless(&dry.json), "{rpc}");
            return;
        }
    }
    panic!("{rpc}: another write came first in every attempt");
}

/// Creates a namespace, waits until all its shards exist, and returns its id.
pub fn create_active_namespace(mesh: &Mesh, shards: u32) -> String {
    let id = unique("acts");
    let sdk = client(mesh, "admin");
    let request = CreateNamespaceRequest {
        id: id.clone(),
        shards,
        ..CreateNamespaceRequest::default()
    };
    wait(sdk.create_namespace(request)).unwrap();
    let request = GetNamespaceRequest { id: id.clone() };
    wait_for(SOON, "all of the namespace's shards", || {
        let answer = wait(sdk.get_namespace(request.clone())).ok()?.message;
        (answer.phase() == namespace::Phase::Active).then_some(())
    })
    .unwrap();
    id
}
