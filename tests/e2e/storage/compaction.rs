//! History compaction: compacted revisions are gone on every node, the rest is complete, and the trail still verifies.
//!
//! This is one test, because history must be a minute old in mesh time before it can be compacted.

use std::time::Duration;

use harness::{
    Mesh, SOON,
    api::{
        audit::{audit, verify_audit},
        clients::{caller, client, wait},
        nodes::{admin_over, agreed, follower, leader},
        records::{register, unique},
        wire::Wire,
    },
    presets::stable_leader,
    wait_for,
};
use serde_json::{Value, json};

/// The minimum retention of idempotency keys. Younger history cannot be compacted.
const NEEDED: Duration = Duration::from_secs(60);

fn floor(mesh: &Mesh, node: u64) -> u64 {
    let shown = mesh
        .mesh_at(node, ["history", "show", "-o", "json"])
        .unwrap()
        .ok()
        .unwrap();
    shown.json().unwrap()["oldestRevision"].as_u64().unwrap()
}

/// Makes writes of three kinds.
fn write(mesh: &Mesh, rounds: usize) {
    let at = admin_over(mesh, Wire::H2);
    for round in 0..rounds {
        let id = unique("peer");
        register(mesh, &id);
        at.call("CordonPeer", json!({ "id": id, "reason": "a test" })).ok();
        at.call("PatchConfig", json!({ "settings": { "limits.clusters": 10 + round } }))
            .ok();
    }
}

#[test]
fn compaction_removes_old_history_and_keeps_the_rest_verifiable() {
    let often = ("MESHKIT_RETENTION__AUDIT_CHECKPOINT_RECORDS".to_owned(), "5".to_owned());
    let mut options = stable_leader();
    options.environment.push(often);
    let mut mesh = Mesh::start(options).unwrap();
    let leads = admin_over(&mesh, Wire::H2);
    let once = json!({ "id": "kept", "endpoints": ["127.0.0.1:9000"], "idempotencyKey": "kept-1" });
    leads.call("RegisterPeer", once.clone()).ok();
    // Sets the shortest allowed retention of idempotency keys.
    leads
        .call(
            "PatchConfig",
            json!({ "settings": { "retention.idempotency_key": NEEDED.as_millis() as u64 } }),
        )
        .ok();
    write(&mesh, 10);
    let exported = mesh.scratch().join("checkpoints.json");
    let exported = exported.to_str().unwrap();
    let (to, _) = agreed(&mesh);
    let pages = json!({ "limit": 5 });
    let observe = caller(&mesh, leader(&mesh), Wire::H2, "observe");
    let first_page = observe.call("ListAuditRecords", pages).ok();
    let peers_page = observe.call("ListPeers", json!({ "limit": 2 })).ok();
    let old_config = leads.call("ListConfigVersions", json!({ "limit": 50 })).ok();

    early_compaction_is_refused(&mesh, to);
    // The export must include the last checkpoint below `to`, which the leader signs in the background.
    mesh.mesh(["audit", "checkpoints", "--out", exported]).ok().unwrap();
    let floor_now = compacted(&mesh, to);
    assert!(floor_now > 5 && floor_now <= to, "{floor_now} of {to}");
    for node in mesh.ids() {
        let seen = wait_for(SOON, "the floor on every node", || {
            (floor(&mesh, node) == floor_now).then_some(())
        });
        seen.unwrap();
    }
    everything_below_is_refused(&mesh, floor_now, &first_page.json, &peers_page.json, &old_config.json);
    // The key was stored under the longer retention, but its response is compacted.
    let retry = admin_over(&mesh, Wire::H2)
        .call("RegisterPeer", once)
        .refused("compacted");
    assert_eq!(retry.json["revision"], floor_now);
    trail_still_verifies(&mesh, exported, floor_now);

    // The compaction survives a restart, and so does the remaining history.
    agreed(&mesh);
    let victim = follower(&mesh);
    mesh.kill(victim).unwrap();
    write(&mesh, 2);
    mesh.restart(victim).unwrap();
    mesh.wait_ready(victim, SOON).unwrap();
    agreed(&mesh);
    assert_eq!(floor(&mesh, victim), floor_now);
    verify_audit(&mesh);

    retention_compacts_automatically(&mesh, floor_now);
    mesh.stop().unwrap();
}

fn early_compaction_is_refused(mesh: &Mesh, to: u64) {
    let at_once = admin_over(mesh, Wire::H2).call("CompactHistory", json!({ "revision": to }));
    let refused = at_once.refused("history_in_use");
    assert_eq!(refused.json["retryable"], json!(false));
    for wire in [Wire::H1, Wire::H2, Wire::Grpc] {
        let at = admin_over(mesh, wire);
        let wrong = [
            json!({}),
            json!({ "revision": 1, "keepMs": 5 }),
            json!({ "revision": 1_000_000_000_u64 }),
        ];
        for request in wrong {
            let refused = at.call("CompactHistory", request).refused("invalid_argument");
            assert_eq!(refused.str("field"), "revision", "{refused:?}");
        }
        let operator = caller(mesh, leader(mesh), wire, "operate");
        operator.call("GetHistory", json!({})).ok();
        let refused = operator
            .call("CompactHistory", json!({ "revision": 1 }))
            .refused("scope_missing");
        assert_eq!(refused.str("missingScope"), "mesh.admin");
    }
    // Without a terminal, compaction needs `--yes`.
    let asked = mesh
        .mesh(["history", "compact", "--keep", "7d"])
        .expect_code(6)
        .unwrap();
    assert!(asked.stderr.contains("confirmation_required"), "{}", asked.stderr);
    mesh.mesh(["history", "compact", "--yes"]).expect_code(2).unwrap();
    mesh.mesh(["history", "compact", "--to", "1", "--keep", "7d", "--yes"])
        .expect_code(2)
        .unwrap();
    let kept = mesh.mesh(["history", "compact", "--keep", "7d", "--yes"]).ok().unwrap();
    assert_eq!(
        kept.stdout, "history is kept from revision 1 on\n",
        "nothing is that old"
    );
}

/// Compacts as soon as the history is old enough, and returns the new floor. A dry run must predict it.
fn compacted(mesh: &Mesh, to: u64) -> u64 {
    let request = |dry: bool| json!({ "revision": to, "dryRun": dry, "reason": "room", "ticket": "CHG-3" });
    // Only commands advance mesh time, and a dry run uses the time of the last one.
    let dry = wait_for(NEEDED * 3, "history old enough", || {
        std::thread::sleep(Duration::from_millis(500));
        register(mesh, &unique("tick"));
        let reply = admin_over(mesh, Wire::Grpc).call("CompactHistory", request(true));
        reply.is_ok().then_some(reply)
    });
    let dry = dry.unwrap();
    assert_eq!(floor(mesh, leader(mesh)), 1, "a dry run changes nothing");
    let wet = admin_over(mesh, Wire::Grpc).call("CompactHistory", request(false)).ok();
    assert_eq!(wet.json["oldestRevision"], dry.json["oldestRevision"]);
    wet.json["oldestRevision"].as_u64().unwrap()
}

fn everything_below_is_refused(mesh: &Mesh, floor: u64, audit: &Value, peers: &Value, versions: &Value) {
    for node in mesh.ids() {
        let observe = caller(mesh, node, Wire::H2, "observe");
        let names_the_oldest = |rpc: &str, request: Value| {
            let refused = observe.call(rpc, request).refused("compacted");
            assert_eq!(refused.json["revision"], floor, "{refused:?}");
        };
        names_the_oldest("ListAuditRecords", json!({ "limit": 5, "cursor": audit["nextCursor"] }));
        names_the_oldest("ListAuditRecords", json!({ "afterRevision": 3 }));
        let whole = observe.call("ListAuditRecords", json!({ "limit": 1 })).ok();
        assert_eq!(
            whole.json["items"][0]["revision"], floor,
            "the list begins at the floor"
        );
        let just = observe
            .call("ListAuditRecords", json!({ "limit": 1, "afterRevision": floor - 1 }))
            .ok();
        assert_eq!(just.json["items"], whole.json["items"]);
        // A listing that started below the floor cannot continue.
        let list = json!({ "limit": 2, "cursor": peers["nextCursor"] });
        let revision = peers["revision"].as_u64().unwrap();
        if revision < floor {
            names_the_oldest("ListPeers", list);
        } else {
            observe.call("ListPeers", list).ok();
        }
        // The history of settings goes back to the floor.
        let kept = observe.call("ListConfigVersions", json!({ "limit": 50 })).ok();
        let revisions = |list: &Value| -> Vec<u64> {
            let items = list["items"].as_array().unwrap().iter();
            items.map(|item| item["revision"].as_u64().unwrap()).collect()
        };
        let expected: Vec<u64> = revisions(versions)
            .into_iter()
            .filter(|revision| *revision >= floor)
            .collect();
        assert_eq!(revisions(&kept.json), expected);
    }
    let at = admin_over(mesh, Wire::H2);
    let refused = at
        .call("RollbackConfig", json!({ "toRevision": 2 }))
        .refused("compacted");
    assert_eq!(refused.json["revision"], floor);
    // The settings at the floor are available, although they last changed before it.
    at.call("RollbackConfig", json!({ "toRevision": floor, "dryRun": true }))
        .ok();
    let listed = mesh.mesh(["audit", "list", "--action", "mesh.init"]).ok().unwrap();
    assert!(
        listed.stderr.contains(&format!("history begins at revision {floor}:")),
        "{listed:?}"
    );
    let refused = mesh.mesh(["config", "rollback", "2"]).expect_code(6).unwrap();
    assert!(
        refused.stderr.contains("compacted") && refused.stderr.contains(&floor.to_string()),
        "{}",
        refused.stderr
    );
}

fn trail_still_verifies(mesh: &Mesh, exported: &str, floor: u64) {
    for node in mesh.ids() {
        let verify = ["audit", "verify", "--checkpoint", exported, "-o", "json"];
        let report = mesh.mesh_at(node, verify).unwrap().ok().unwrap().json().unwrap();
        assert_eq!(
            (&report["firstRevision"], &report["anchored"]),
            (&json!(floor), &json!(true)),
            "{report}"
        );
        assert!(report["exportedMatched"].as_u64() > Some(0), "{report}");
        assert!(report["exportedPruned"].as_u64() > Some(0), "{report}");
    }
    let shown = mesh.mesh(["audit", "verify"]).ok().unwrap().stdout;
    assert!(shown.contains("after a signed checkpoint"), "{shown}");
    // Verification detects a forged checkpoint right below the floor.
    let mut forged: Value = serde_json::from_str(&std::fs::read_to_string(exported).unwrap()).unwrap();
    let items = forged["items"].as_array_mut().unwrap();
    let anchor = items
        .iter_mut()
        .find(|item| item["revision"] == floor - 1)
        .expect("the anchor was exported");
    anchor["hash"] = json!("00".repeat(32));
    let file = mesh.scratch().join("forged.json");
    std::fs::write(&file, forged.to_string()).unwrap();
    let broken = mesh.mesh(["audit", "verify", "--checkpoint", file.to_str().unwrap()]);
    assert!(
        !broken.success() && broken.stderr.contains("audit_broken"),
        "{}",
        broken.stderr
    );
}

/// With a limit on revisions, the leader compacts the excess as soon as it is old enough.
fn retention_compacts_automatically(mesh: &Mesh, floor_before: u64) {
    let client = client(mesh, "admin");
    let settings = json!({ "settings": { "retention.history_revisions": 40 } });
    admin_over(mesh, Wire::H2).call("PatchConfig", settings).ok();
    let moved = wait_for(NEEDED * 3, "the floor to move by itself", || {
        std::thread::sleep(Duration::from_millis(500));
        register(mesh, &unique("tick"));
        let status = wait(client.get_status(Default::default())).ok()?.message;
        (status.oldest_revision > floor_before).then_some(status)
    });
    moved.unwrap();
    let trail = audit(mesh);
    let by_itself = trail
        .iter()
        .find(|record| record.action == "history.compact" && record.actor == "system:retention");
    assert!(by_itself.is_some_and(|record| record.outcome() == proto::v1::audit_record::Outcome::Applied));
    verify_audit(mesh);
}
