//! Drains as a workflow: deadlines, force, selectors, cancellation, and the leader's death at each
//! persisted step.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::Stdio,
    time::Duration,
};

use harness::{
    Mesh, SOON,
    api::{
        audit::{audit, verify_audit},
        clients::{caller, client, wait},
        nodes::{admin, agreed, leader},
        records::{finished, unique},
        wire::Wire,
    },
    on_one_mesh,
    operator::restarts::Killer,
    presets::{drains_take, stable_leader_with_drains, start_with_slow_drains},
    wait_for,
};
use proto::v1::{
    AuditRecord, DrainPeersRequest, GetPeerRequest, Operation, Peer, RegisterPeerRequest, audit_record,
    operation::{self, item},
    peer::Status,
    preview::check::Verdict,
};
use serde_json::{Value, json};

on_one_mesh! {
    || stable_leader_with_drains(Duration::from_millis(1_500));
    a_deadline_fails_the_drain_and_returns_the_peer,
    a_waiter_sees_that_several_drains_were_cancelled,
    every_check_is_shown_over_every_wire,
    selectors_work_on_several,
}

/// Registers peers with a unique label, and one more peer without it in the same cluster. Returns the selector and the
/// ids.
fn group(mesh: &Mesh, count: usize) -> (String, Vec<String>) {
    let zone = unique("zone");
    let cluster = format!("of-{zone}");
    let register = |id: String, labelled: bool| {
        let zone = if labelled { zone.clone() } else { "none".to_owned() };
        let request = RegisterPeerRequest {
            id,
            cluster: cluster.clone(),
            endpoints: vec!["127.0.0.1:9000".to_owned()],
            labels: BTreeMap::from([("zone".to_owned(), zone)]),
            ..RegisterPeerRequest::default()
        };
        wait(client(mesh, "admin").register_peer(request)).unwrap().message.id
    };
    register(format!("spare-{zone}"), false);
    let peers = (0..count).map(|n| register(format!("{zone}-{n}"), true)).collect();
    (format!("zone={zone}"), peers)
}

fn peer(mesh: &Mesh, id: &str) -> Peer {
    let request = GetPeerRequest { id: id.to_owned() };
    wait(client(mesh, "read").get_peer(request)).unwrap().message
}

fn drain_many(mesh: &Mesh, selector: &str, at_once: u32) -> Operation {
    let request = DrainPeersRequest {
        selector: selector.to_owned(),
        at_once,
        reason: "rack".into(),
        ..DrainPeersRequest::default()
    };
    wait(client(mesh, "admin").drain_peers(request)).unwrap().message
}

/// Waits for a newer version of an operation. Returns `None` once the operation has ended.
fn newer(mesh: &Mesh, id: &str, version: u64) -> Option<Operation> {
    let sdk = client(mesh, "read");
    let next = wait_for(SOON, "a newer version", || {
        let answer = wait(sdk.wait_operation(id, version, Duration::from_secs(5)))
            .ok()?
            .message;
        (answer.version > version || answer.finished_at.is_some()).then_some(answer)
    });
    let next = next.unwrap();
    next.finished_at.is_none().then_some(next)
}

fn a_deadline_fails_the_drain_and_returns_the_peer(mesh: &Mesh) {
    let (selector, peers) = group(mesh, 2);
    let id = &peers[0];
    let drained = mesh.mesh(["peers", "drain", id, "--deadline", "1s", "--yes", "--wait"]);
    assert_eq!(drained.code, Some(1), "{drained:?}");
    assert!(
        drained.stderr.contains("operation_failed") && drained.stderr.contains("deadline passed"),
        "{drained:?}"
    );
    assert_eq!(peer(mesh, id).status(), Status::Active);
    let several = [
        "peers",
        "drain",
        "-l",
        &selector,
        "--deadline",
        "1s",
        "--yes",
        "--wait",
        "-o",
        "json",
    ];
    let failed = mesh.mesh(several);
    assert_eq!(failed.code, Some(1), "{failed:?}");
    let operation: Value = serde_json::from_str(&failed.stdout).unwrap();
    assert_eq!(operation["state"], "FAILED");
    assert!(
        operation["detail"]
            .as_str()
            .unwrap()
            .contains("0 of 2 peers are drained"),
        "{operation}"
    );
    assert!(peers.iter().all(|id| peer(mesh, id).status() == Status::Active));
    let expired = audit(mesh)
        .into_iter()
        .filter(|record| record.action == "operations.expire" && record.outcome() == audit_record::Outcome::Applied);
    assert!(expired.count() >= 2);
}

#[test]
fn forced_drain_needs_admin_and_confirmation_and_skips_waiting() {
    let mesh = &start_with_slow_drains();
    let (selector, peers) = group(mesh, 2);
    let id = &peers[0];
    for wire in Wire::ALL {
        let operator = caller(mesh, leader(mesh), wire, "operate");
        let refused = operator.call("DrainPeer", json!({ "id": id, "force": true, "confirm": id }));
        assert_eq!(refused.refused("scope_missing").str("missingScope"), "mesh.admin");
        let several = json!({ "selector": selector, "force": true, "confirm": selector });
        operator.call("DrainPeers", several).refused("scope_missing");
        let at = caller(mesh, leader(mesh), wire, "admin");
        at.call("DrainPeer", json!({ "id": id, "force": true }))
            .refused("confirmation_required");
        at.call("DrainPeers", json!({ "selector": selector, "force": true }))
            .refused("confirmation_required");
        at.call("DrainPeer", json!({ "id": id, "force": true, "confirm": "another" }))
            .refused("invalid_argument");
    }
    assert_eq!(peer(mesh, id).status(), Status::Active);
    assert_eq!(
        mesh.mesh(["peers", "drain", id, "--force", "--yes"]).code,
        Some(6),
        "yes is not enough"
    );
    let target = format!("peer/{id}");
    let noted = wait_for(SOON, "the refusals in the trail", || {
        let named = format!("dev-operator peers.drain_forced {target}: scope_missing");
        audit(mesh).into_iter().find(|record| record.detail.contains(&named))
    });
    noted.unwrap();
    // Forcing a running drain skips its settling time, which is far longer than the timeout.
    let running = admin(mesh).call("DrainPeer", json!({ "id": id })).ok();
    mesh.mesh([
        "peers",
        "drain",
        id,
        "--force",
        "--confirm",
        id,
        "--reason",
        "now",
        "--wait",
        "--timeout",
        "30s",
    ])
    .ok()
    .unwrap();
    let ended = finished(mesh, running.str("operation"));
    assert!(ended.forced && ended.detail.contains("forced"), "{ended:?}");
    let record = audit(mesh)
        .into_iter()
        .find(|record| record.action == "peers.drain_forced" && record.target == target);
    assert_eq!(record.unwrap().reason, "now");
}

/// A waiting client sees that the drains were cancelled, and the final state of each peer.
fn a_waiter_sees_that_several_drains_were_cancelled(mesh: &Mesh) {
    let (selector, peers) = group(mesh, 3);
    let mut command = mesh.programs().command("mesh");
    command
        .args(["peers", "drain", "-l", &selector, "--yes", "--wait", "-o", "json"])
        .env("MESH_CONTEXT", mesh.context("admin"))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let waiter = command.spawn().unwrap();
    // One peer is drained, and the next is draining.
    let running = wait_for(SOON, "one drained, one draining", || {
        let first = peer(mesh, &peers[0]).status() == Status::Drained;
        (first && peer(mesh, &peers[1]).status() == Status::Draining).then(|| peer(mesh, &peers[1]).operation)
    });
    let child = finished_or_running(mesh, &running.unwrap());
    assert!(!child.parent.is_empty(), "{child:?}");
    let cancelled = admin(mesh)
        .call("CancelOperation", json!({ "id": child.parent, "reason": "wrong rack" }))
        .ok();
    assert_eq!(cancelled.str("state"), "CANCELLED");
    let output = waiter.wait_with_output().unwrap();
    let (out, err) = (
        String::from_utf8_lossy(&output.stdout).into_owned(),
        String::from_utf8_lossy(&output.stderr).into_owned(),
    );
    assert_eq!(output.status.code(), Some(1), "{out}{err}");
    assert!(
        err.contains("operation_cancelled") && err.contains("dev-admin"),
        "{err}"
    );
    let seen: Value = serde_json::from_str(&out).unwrap();
    let states: Vec<&str> = seen["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["state"].as_str().unwrap())
        .collect();
    assert_eq!(states, ["DRAINED", "RETURNED", "SKIPPED"]);
    assert!(
        seen["steps"].as_array().unwrap().last().unwrap()["name"]
            .as_str()
            .unwrap()
            .starts_with("undo"),
        "{seen}"
    );
    let statuses: Vec<_> = peers.iter().map(|id| peer(mesh, id).status()).collect();
    assert_eq!(statuses, [Status::Drained, Status::Active, Status::Active]);
    let ended = finished(mesh, &child.id);
    assert_eq!(ended.state(), operation::State::Cancelled);
    let record = audit(mesh)
        .into_iter()
        .find(|record| record.action == "operations.cancel" && record.target == format!("operation/{}", child.parent));
    assert_eq!(record.unwrap().reason, "wrong rack");
}

fn finished_or_running(mesh: &Mesh, id: &str) -> Operation {
    let request = proto::v1::GetOperationRequest {
        id: id.to_owned(),
        ..Default::default()
    };
    wait(client(mesh, "read").get_operation(request)).unwrap().message
}

/// A dry run shows every check with its measured value, even if it is refused. REST returns the preview in the
/// document, and gRPC alongside the response.
fn every_check_is_shown_over_every_wire(mesh: &Mesh) {
    let (selector, peers) = group(mesh, 2);
    let id = &peers[0];
    for wire in Wire::ALL.into_iter().filter(|wire| wire.is_rest()) {
        let at = caller(mesh, leader(mesh), wire, "operate");
        let dry = at.call("DrainPeer", json!({ "id": id, "dryRun": true })).ok();
        let preview = &dry.json["preview"];
        assert_eq!(preview["accepted"], true, "{dry:?}");
        let checks = preview["checks"].as_array().unwrap();
        assert!(checks.iter().all(|check| check["verdict"] == "PASSED"), "{preview}");
        assert!(
            checks.iter().any(|check| check["rule"] == "the peer exists"),
            "{preview}"
        );
        assert_eq!(preview["steps"].as_array().unwrap().len(), 3);
        let kinds: BTreeSet<&str> = preview["changes"]
            .as_array()
            .unwrap()
            .iter()
            .map(|change| change["kind"].as_str().unwrap())
            .collect();
        assert_eq!(kinds, BTreeSet::from(["operation", "peer"]));
        let absent = json!({ "id": "absent", "dryRun": true });
        let refused = at.call("DrainPeer", absent).refused("not_found");
        let verdicts: Vec<&str> = refused.json["preview"]["checks"]
            .as_array()
            .unwrap()
            .iter()
            .map(|check| check["verdict"].as_str().unwrap())
            .collect();
        assert!(
            verdicts.contains(&"FAILED") && verdicts.contains(&"NOT_MADE"),
            "{verdicts:?}"
        );
        assert_eq!(verdicts.iter().filter(|verdict| **verdict == "FAILED").count(), 1);
    }
    let request = |change: fn(&mut DrainPeersRequest)| {
        let mut request = DrainPeersRequest {
            selector: selector.clone(),
            dry_run: true,
            ..DrainPeersRequest::default()
        };
        change(&mut request);
        wait(client(mesh, "admin").drain_peers(request))
    };
    let dry = request(|_| {}).unwrap();
    assert_eq!(dry.message.items.len(), 2);
    let preview = dry.meta.preview.unwrap();
    assert!(preview.accepted && preview.steps.len() == 2 && preview.confirm.is_empty());
    let forced = request(|request| request.force = true).unwrap();
    assert_eq!(forced.meta.preview.unwrap().confirm, selector);
    let refused = request(|request| request.expected = vec!["p-none".into()]).unwrap_err();
    assert_eq!((refused.code(), refused.exit_code()), ("selection_changed", 6));
    let checks = &refused.problem().preview.as_ref().unwrap().checks;
    let failed: Vec<_> = checks
        .iter()
        .filter(|check| check.verdict() == Verdict::Failed)
        .collect();
    assert_eq!(
        (failed.len(), failed[0].measured.as_str(), failed[0].limit.as_str()),
        (1, "2", "1")
    );
    // The CLI prints the checks, and exits with the refusal's code.
    let shown = mesh.mesh(["peers", "drain", "absent", "--dry-run"]);
    assert_eq!(shown.code, Some(1), "{shown:?}");
    assert!(shown.stdout.contains("FAILED   the peer exists\n"), "{shown:?}");
    let last = mesh.mesh(["peers", "drain", "-l", "zone=none-at-all", "--dry-run", "-o", "json"]);
    assert_eq!(last.code, Some(6), "{last:?}");
    assert_eq!(last.json().unwrap()["preview"]["accepted"], false);
    assert!(peers.iter().all(|id| peer(mesh, id).status() == Status::Active));
}

/// Each peer command also applies to all peers that a selector matches.
fn selectors_work_on_several(mesh: &Mesh) {
    let (selector, peers) = group(mesh, 3);
    let run = |verb: &str| {
        mesh.mesh(["peers", verb, "-l", &selector, "--reason", "rack"])
            .ok()
            .unwrap()
    };
    assert_eq!(run("cordon").stdout.lines().count(), 3);
    assert!(peers.iter().all(|id| peer(mesh, id).status() == Status::Cordoned));
    run("uncordon");
    assert!(peers.iter().all(|id| peer(mesh, id).status() == Status::Active));
    let drained = mesh.mesh(["peers", "drain", "-l", &selector, "--at-once", "3", "--yes", "--wait"]);
    drained.ok().unwrap();
    assert!(peers.iter().all(|id| peer(mesh, id).status() == Status::Drained));
    // Each refusal is reported. The exit code is that of the first.
    let refused = mesh.mesh(["peers", "uncordon", "-l", &selector]);
    assert_eq!(refused.code, Some(6), "{refused:?}");
    assert!(
        refused.stderr.contains("3 of 3 peers were not uncordoned"),
        "{refused:?}"
    );
    let back = mesh
        .mesh(["peers", "undrain", "-l", &selector, "-o", "json"])
        .ok()
        .unwrap();
    assert_eq!(back.json().unwrap()["items"].as_array().unwrap().len(), 3);
    assert!(peers.iter().all(|id| peer(mesh, id).status() == Status::Active));
    assert_eq!(mesh.mesh(["peers", "cordon", "-l", "zone=none-at-all"]).code, Some(6));
    assert_eq!(mesh.mesh(["peers", "cordon", "-l", &selector, &peers[0]]).code, Some(2));
}

/// The leader dies at each persisted step of a multi-peer drain and of its first child drain. The next leader
/// repeats no step, and keeps the concurrency limit.
#[test]
fn several_drains_outlive_their_leader_at_each_step() {
    let mut mesh = Mesh::start(drains_take(Duration::from_millis(1_500))).unwrap();
    let (selector, peers) = group(&mesh, 3);
    let operation = drain_many(&mesh, &selector, 2);
    let (mut version, mut child, mut killer) = (0, None::<String>, Killer::default());
    while let Some(now) = newer(&mesh, &operation.id, version) {
        version = now.version;
        killer.kill_leader(&mut mesh);
        // Follows the first child drain step by step.
        if child.is_none()
            && let Some(first) = now.items.iter().find(|item| item.state() == item::State::Draining)
        {
            let mut seen = 0;
            while let Some(step) = newer(&mesh, &first.operation, seen) {
                if step.version > 1 {
                    killer.kill_leader(&mut mesh);
                }
                seen = step.version;
            }
            child = Some(first.operation.clone());
        }
    }
    let ended = finished(&mesh, &operation.id);
    assert_eq!(
        (ended.state(), ended.done, ended.total),
        (operation::State::Succeeded, 3, 3),
        "{ended:?}"
    );
    // The steps are the start, the child's step, the results of the first two drains, and the end. Some may be observed
    // together.
    assert!(killer.kills >= 3, "{} steps were seen", killer.kills);
    assert!(peers.iter().all(|id| peer(&mesh, id).status() == Status::Drained));
    let most = most_at_once(&audit(&mesh), &peers);
    assert_eq!(most, 2);
    agreed(&mesh);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

/// Returns the most peers that were draining at once, by the trail. Asserts that each drain started and ended once.
fn most_at_once(trail: &[AuditRecord], peers: &[String]) -> usize {
    let mut draining: BTreeSet<String> = BTreeSet::new();
    let mut drained: BTreeMap<String, usize> = BTreeMap::new();
    let mut most = 0;
    let changes = trail.iter().flat_map(|record| &record.changes);
    for change in changes.filter(|change| change.kind == "peer" && peers.contains(&change.id)) {
        let Some(audit_record::record::Record::Peer(after)) =
            change.after.as_ref().and_then(|after| after.record.as_ref())
        else {
            continue;
        };
        match after.status() {
            Status::Draining => assert!(draining.insert(change.id.clone()), "{} began twice", change.id),
            Status::Drained => {
                assert!(draining.remove(&change.id));
                *drained.entry(change.id.clone()).or_default() += 1;
            }
            Status::Active | Status::Cordoned | Status::Unspecified => {}
        }
        most = most.max(draining.len());
    }
    assert!(peers.iter().all(|id| drained.get(id) == Some(&1)), "{drained:?}");
    most
}
