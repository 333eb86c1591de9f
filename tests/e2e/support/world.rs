//! Helpers that many end-to-end tests use.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use api_client::{
    CallOptions, Client, Consistency, Context, Endpoint, context::Environment, context::Flags, methods::GetStatus,
};
use harness::{Mesh, Options, wait_for};
use proto::v1::{GetStatusRequest, Operation, Peer, RegisterPeerRequest, Status};
use serde_json::{Value, json};

use super::wire::{Caller, Tls, Wire, runtime};

/// A timeout that covers an election on a slow machine.
pub const SOON: Duration = Duration::from_secs(30);

/// Three nodes on which each drain step takes `settle`.
pub fn drains_take(settle: Duration) -> Options {
    let settle = (
        "MESHKIT_MESH__DRAIN_SETTLE_MS".to_owned(),
        settle.as_millis().to_string(),
    );
    Options {
        environment: vec![settle],
        ..Options::default()
    }
}

/// Three nodes that keep their leader through a stall of 8 s, for clients that do not retry. The first election is as slow.
pub fn stable_leader() -> Options {
    let set = |(end, ms): (&str, &str)| (format!("MESHKIT_RAFT__ELECTION_TIMEOUT_{end}_MS"), ms.to_owned());
    Options {
        environment: [("MIN", "2000"), ("MAX", "8000")].map(set).into(),
        ..Options::default()
    }
}

/// Adds settings to [`stable_leader`], by the names of their variables.
pub fn stable_leader_with(settings: &[(&str, &str)]) -> Options {
    let mut options = stable_leader();
    let more = settings
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    options.environment.extend(more);
    options
}

/// Combines [`stable_leader`] and [`drains_take`].
pub fn stable_leader_with_drains(settle: Duration) -> Options {
    let mut options = stable_leader();
    options.environment.extend(drains_take(settle).environment);
    options
}

/// Three nodes that purge their logs often, so that a lagging node needs a snapshot. `more` adds `[raft]` settings.
pub fn short_logs(more: &[(&str, &str)]) -> Options {
    let often = [
        ("SNAPSHOT_ENTRIES", "100"),
        ("LOG_ENTRIES_KEPT", "0"),
        ("LOG_PURGE_ENTRIES_MIN", "1"),
    ];
    let all = often.iter().chain(more);
    Options {
        environment: all
            .map(|(name, value)| (format!("MESHKIT_RAFT__{name}"), (*value).to_owned()))
            .collect(),
        ..Options::default()
    }
}

/// Returns a name that no other test uses.
pub fn unique(prefix: &str) -> String {
    static NUMBER: AtomicU64 = AtomicU64::new(1);
    format!("{prefix}-{}", NUMBER.fetch_add(1, Ordering::Relaxed))
}

/// Runs a future of the SDK.
pub fn wait<T>(work: impl Future<Output = T>) -> T {
    runtime().block_on(work)
}

/// Returns an SDK client for `who` that knows all nodes.
pub fn client(mesh: &Mesh, who: &str) -> Client {
    builder(mesh, who).build().unwrap()
}

/// Returns the builder behind [`client`].
pub fn builder(mesh: &Mesh, who: &str) -> api_client::Builder {
    let flags = Flags {
        context: Some(mesh.context(who)),
        ..Flags::default()
    };
    let context = Context::load(&flags, &Environment::default()).unwrap();
    api_client::Builder::from_context(&context).unwrap()
}

/// Returns call options for a local read from one node.
pub fn only(mesh: &Mesh, node: u64) -> CallOptions {
    let endpoint: Endpoint = mesh.node(node).unwrap().api.parse().unwrap();
    CallOptions {
        only: Some(endpoint),
        once: true,
        stay: true,
        consistency: Some(Consistency::Local),
        timeout: Some(Duration::from_secs(5)),
        ..CallOptions::default()
    }
}

/// Returns a node's own view of the cluster, or `None` if it does not respond.
pub fn status_of(mesh: &Mesh, client: &Client, node: u64) -> Option<Status> {
    let call = client.call::<GetStatus>(GetStatusRequest {}, only(mesh, node));
    wait(call).ok().map(|answer| answer.message)
}

/// Waits until a node reports that it is the leader, and returns its id.
pub fn leader(mesh: &Mesh) -> u64 {
    let client = client(mesh, "read");
    let found = wait_for(SOON, "a leader", || {
        mesh.ids().into_iter().find(|&node| {
            let status = status_of(mesh, &client, node);
            status.is_some_and(|status| status.quorum && status.leader.is_some_and(|leader| leader.id == node))
        })
    });
    found.unwrap()
}

/// Returns the id of a follower.
pub fn follower(mesh: &Mesh) -> u64 {
    let leader = leader(mesh);
    mesh.ids().into_iter().find(|&node| node != leader).unwrap()
}

/// Returns a TLS configuration without a client certificate.
pub fn tls(mesh: &Mesh) -> Tls {
    Tls::new(&std::fs::read(&mesh.info().ca).unwrap(), None)
}

/// Returns a caller of one node as `who`.
pub fn caller(mesh: &Mesh, node: u64, wire: Wire, who: &str) -> Caller {
    let tokens = mesh.info().tokens.by_name();
    Caller::new(&mesh.node(node).unwrap().api, wire, tls(mesh)).bearer(tokens[who])
}

/// Returns a caller of the leader as admin, over HTTP/2.
pub fn admin(mesh: &Mesh) -> Caller {
    caller(mesh, leader(mesh), Wire::H2, "admin")
}

/// Registers a peer and returns its record.
pub fn register(mesh: &Mesh, id: &str) -> Peer {
    let request = RegisterPeerRequest {
        id: id.to_owned(),
        endpoints: vec!["127.0.0.1:9000".to_owned()],
        ..RegisterPeerRequest::default()
    };
    wait(client(mesh, "admin").register_peer(request)).unwrap().message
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

/// Returns the whole audit trail, oldest first.
pub fn audit(mesh: &Mesh) -> Vec<proto::v1::AuditRecord> {
    let client = client(mesh, "observe");
    let mut records = Vec::new();
    let mut cursor = String::new();
    loop {
        let request = proto::v1::ListAuditRecordsRequest {
            limit: 500,
            cursor,
            ..Default::default()
        };
        let page = wait(client.list_audit_records(request)).unwrap().message;
        records.extend(page.items);
        if page.next_cursor.is_empty() {
            return records;
        }
        cursor = page.next_cursor;
    }
}

/// Waits until all nodes have the same revision and digest, and returns both.
pub fn agreed(mesh: &Mesh) -> (u64, String) {
    let client = client(mesh, "read");
    let mut last = BTreeMap::new();
    let found = wait_for(SOON, "all nodes at one revision", || {
        for node in mesh.ids() {
            last.insert(
                node,
                status_of(mesh, &client, node).map(|status| (status.revision, status.digest)),
            );
        }
        let first = last.values().next().cloned().flatten()?;
        last.values()
            .all(|seen| seen.as_ref().is_some_and(|seen| seen.0 == first.0))
            .then_some(first)
    });
    let (revision, digest) = found.unwrap_or_else(|error| panic!("{error}: {last:?}"));
    assert_eq!(digest.len(), 64, "no digest: {last:?}");
    assert!(
        last.values().flatten().all(|seen| seen.1 == digest),
        "replicas differ: {last:?}"
    );
    (revision, digest)
}

/// Asserts that `mesh audit verify` passes on every node.
pub fn verify_audit(mesh: &Mesh) {
    for node in mesh.ids() {
        mesh.mesh_at(node, ["audit", "verify"]).unwrap().ok().unwrap();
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

/// Returns the path of a file that `dev` made, such as `ca.key` or `jwt.key`.
pub fn dev_file(mesh: &Mesh, name: &str) -> PathBuf {
    mesh.info().ca.parent().unwrap().join(name)
}
