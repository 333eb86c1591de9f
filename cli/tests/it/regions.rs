//! `mesh replication`, and the failover verbs of `mesh clusters`.

use prost::Message as _;
use proto::v1::{self, Cluster, Problem, ReplicationStatus, TailEntry, cluster::State, preview, replication_status};
use tonic::{Code, metadata::BinaryMetadataValue};

use crate::{
    Ran,
    fake::{Fake, Reply},
    fake_regions::Regions,
    golden::{check, shown},
    mesh, mesh_with, records,
};

/// Runs `mesh` with the endpoints of both clusters.
async fn in_both(regions: &Regions, line: &str) -> Ran {
    let endpoints = format!("{},{}", regions.east_at, regions.west_at);
    mesh_with(line, &[("MESH_ENDPOINTS", &endpoints)]).await
}

fn west(state: State, operation: &str) -> Cluster {
    Cluster {
        id: "eu-west".into(),
        state: state.into(),
        operation: operation.into(),
        ..Cluster::default()
    }
}

fn outage() -> ReplicationStatus {
    let cluster = |id: &str, role: &str, why: &str, silent_s: i64| replication_status::Cluster {
        id: id.into(),
        role: role.into(),
        revision: 918_204,
        lag_is_bound: true,
        last_contact: Some(prost_types::Timestamp {
            seconds: records::now().as_second() - silent_s,
            nanos: 0,
        }),
        can_take_over: role == "passive",
        why: why.into(),
        ..Default::default()
    };
    ReplicationStatus {
        active: "us-east".into(),
        epoch: 1,
        mesh: "prod".into(),
        answered_by: "eu-west".into(),
        fencing: "lease".into(),
        next: "mesh clusters promote eu-west --emergency --dry-run".into(),
        clusters: vec![
            cluster("eu-west", "passive", "may lose writes", 0),
            cluster("us-east", "active", "silent for 41 s", 41),
        ],
        ..Default::default()
    }
}

fn emergency_dry_run() -> Reply {
    let passed = |detail: &str| preview::Check {
        verdict: preview::check::Verdict::Passed.into(),
        detail: detail.into(),
        ..Default::default()
    };
    let preview = v1::Preview {
        checks: vec![
            preview::Check {
                rule: "the cluster exists".into(),
                ..passed("")
            },
            preview::Check {
                code: "active_still_alive".into(),
                ..passed("us-east cannot acknowledge writes: its lease ended 36 s ago")
            },
            passed("eu-west: 3 of 3 voters, no alarms"),
        ],
        loss: Some(
            "writes that us-east acknowledged after 03:02:11. They stay there, and are exported when it returns".into(),
        ),
        notes: vec!["peers get no lease for 12 s\u{1b}[2J".into()],
        epoch: Some(1026),
        ..Default::default()
    };
    let encoded = BinaryMetadataValue::from_bytes(&preview.encode_to_vec());
    let encoded = String::from_utf8(encoded.as_encoded_bytes().to_vec()).unwrap();
    let metadata = vec![("mesh-revision", "918204".into()), ("mesh-preview-bin", encoded)];
    Reply::Message(west(State::Active, "").encode_to_vec(), metadata)
}

#[tokio::test]
async fn printed_commands_lead_through_an_emergency_without_the_dead_region() {
    let regions = Regions::start().await;
    regions.east.pause(true);
    let position = vec![("mesh-revision", "918205".into()), ("mesh-epoch", "1026".into())];
    let promoted = Reply::Message(west(State::Active, "").encode_to_vec(), position);
    regions.west.says("GetReplication", [Reply::ok(&outage())]);
    regions.west.says("PromoteCluster", [emergency_dry_run(), promoted]);
    let (mut line, mut session) = ("replication status".to_owned(), String::new());
    for _ in 0..3 {
        // Shorter than one attempt at the paused node.
        let ran = in_both(&regions, &format!("{line} --request-timeout 3900ms")).await;
        session.push_str(&format!("$ mesh {line}\n{}", shown(&ran)));
        line = ran.out.rsplit_once(" mesh ").expect(&session).1.trim().to_owned();
    }
    check("emergency-failover.txt", &session);
    let sent: v1::PromoteClusterRequest = regions.west.requests("PromoteCluster").pop().unwrap();
    assert!(sent.emergency && sent.allow_data_loss && !sent.dry_run && sent.confirm == "eu-west");
}

#[tokio::test]
async fn status_has_its_json_members_and_watch_prints_only_changes() {
    let node = Fake::default();
    node.says("GetReplication", [Reply::ok(&outage())]);
    check(
        "replication-status.json.txt",
        &shown(&mesh(&node, "replication status -o json").await),
    );
    let at = format!("http://{}", node.serve().await);
    let ran = mesh_with(&format!("replication status --endpoints {at}"), &[]).await;
    assert!(
        ran.out.ends_with(&format!("--dry-run --endpoints '{at}'\n")),
        "{}",
        ran.out
    );

    let promoted = ReplicationStatus {
        active: "eu-west".into(),
        ..outage()
    };
    let denied = Reply::Bare(Code::PermissionDenied, "ends the watch");
    node.says("GetReplication", [Reply::ok(&outage()), Reply::ok(&promoted), denied]);
    let ran = mesh(&node, "replication watch --interval 100ms -o name").await;
    assert_eq!((ran.out.as_str(), ran.exit), ("cluster/us-east\ncluster/eu-west\n", 4));
}

#[tokio::test]
async fn stuck_hand_over_is_carried_while_waiting_and_by_a_repeated_promotion() {
    for line in [
        "clusters failback --wait --timeout 20s",
        "clusters promote eu-west --confirm eu-west",
    ] {
        let regions = Regions::start().await;
        let failover = Some(v1::Failover {
            operation: "op-1".into(),
            from: "us-east".into(),
            to: "eu-west".into(),
            step: "handed_over".into(),
            since: None,
        });
        let hand_over = v1::HandOver {
            signed: b"signed".to_vec(),
            ..Default::default()
        };
        regions.east_believes("eu-west", 1, 1);
        regions
            .east
            .says("FailbackCluster", [Reply::ok(&west(State::Passive, "op-1"))])
            .says(
                "GetReplication",
                [Reply::ok(&ReplicationStatus { failover, ..outage() })],
            )
            .says("GetHandOver", [Reply::ok(&hand_over)]);
        regions
            .west
            .says("GetOperation", [Reply::unavailable("not_active")])
            .says("GetReplication", [Reply::ok(&outage())])
            .says("DeliverHandOver", [Reply::ok(&())])
            .says("GetCluster", [Reply::at(&west(State::Active, ""), 9)]);
        let take_over = async {
            regions.west.until_asked("DeliverHandOver").await;
            let state = v1::operation::State::Succeeded.into();
            regions.west.says(
                "GetOperation",
                [Reply::ok(&v1::Operation {
                    state,
                    ..Default::default()
                })],
            );
        };
        let (ran, ()) = tokio::join!(in_both(&regions, line), take_over);
        assert_eq!(
            shown(&ran),
            "cluster/eu-west is active at revision 9, epoch 1\n--- stderr\ncarried the hand-over from us-east to eu-west\n"
        );
        assert_eq!(
            regions.west.requests::<v1::DeliverHandOverRequest>("DeliverHandOver")[0].signed,
            b"signed"
        );
    }
}

fn tail_page(revisions: std::ops::Range<u64>, next_cursor: &str, unreachable: &[&str]) -> Reply {
    let entry = |revision: u64| TailEntry {
        tail: "t1".into(),
        cluster: "us-east".into(),
        revision,
        actor: "alice".into(),
        action: "peers.drain".into(),
        target: "peer/p1".into(),
        outcome: "applied".into(),
        unit: revision.to_be_bytes().into(),
        first_revision: 1,
        last_revision: 300,
        ..Default::default()
    };
    Reply::ok(&v1::ListTailResponse {
        items: revisions.map(entry).collect(),
        next_cursor: next_cursor.into(),
        unreachable: unreachable.iter().map(ToString::to_string).collect(),
        ..Default::default()
    })
}

fn imported(result: &str, finished: bool) -> Reply {
    let item = v1::import_tail_response::Item {
        revision: 300,
        action: "peers.drain".into(),
        target: "peer/p1".into(),
        result: result.into(),
        why: "it starts an operation".into(),
    };
    Reply::ok(&v1::ImportTailResponse {
        tail: "t1".into(),
        items: vec![item],
        finished,
    })
}

#[tokio::test]
async fn tail_is_exported_whole_and_imported_once_in_batches() {
    let (node, folder) = (Fake::default(), tempfile::tempdir().unwrap());
    let file = folder.path().join("tail.jsonl").display().to_string();
    let partial = tail_page(1..3, "", &["ap-south"]);
    node.says(
        "ListTail",
        [
            partial.clone(),
            partial,
            tail_page(1..200, "next", &[]),
            tail_page(200..301, "", &[]),
        ],
    );
    let twice = Problem {
        code: "tail_already_imported".into(),
        detail: "tail t1 was imported before".into(),
        ..Problem::default()
    };
    node.says(
        "ImportTail",
        [
            imported("redone", false),
            imported("by_hand", true),
            Reply::Problem(Code::FailedPrecondition, twice),
        ],
    );
    let mut session = String::new();
    for flags in [
        "-o table",
        "--export FILE",
        "--export FILE",
        "--import FILE --idempotency-key k",
        "--import FILE",
    ] {
        let ran = mesh(&node, &format!("replication tail {}", flags.replace("FILE", &file))).await;
        session.push_str(&format!(
            "$ mesh replication tail {flags}\n{}",
            shown(&ran).replace(&file, "FILE")
        ));
    }
    check("replication-tail.txt", &session);

    let text = std::fs::read_to_string(&file).unwrap();
    let without = |line: usize| text.replace(text.split_inclusive('\n').nth(line).unwrap(), "");
    for damaged in [
        without(0).as_str(),
        &without(150),
        &without(299),
        &text[..text.len() - 9],
        &text.repeat(2),
        "{}",
        "",
    ] {
        std::fs::write(&file, damaged).unwrap();
        assert_eq!(mesh(&node, &format!("replication tail --import {file}")).await.exit, 2);
    }
    let sent: Vec<v1::ImportTailRequest> = node.requests("ImportTail");
    let batches: Vec<_> = sent.iter().map(|request| (request.units.len(), request.last)).collect();
    assert_eq!(batches, [(256, false), (44, true), (256, false)]);
    assert_ne!(sent[0].idempotency_key, sent[1].idempotency_key);

    // As PowerShell would save it, after the clients have repeated their writes.
    let marked = format!(
        "\u{feff}{}",
        text.replace("\"appliedSince\":false", "\"appliedSince\":true")
    );
    std::fs::write(
        &file,
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
    )
    .unwrap();
    let node = Fake::default();
    node.says("ImportTail", [imported("redone", false), imported("by_hand", true)]);
    let ran = mesh(&node, &format!("replication tail --import {file}")).await;
    assert_eq!(
        ran.out, "tail/t1 imported: 1 redone, 1 skipped, 0 to redo by hand\n",
        "{}",
        ran.err
    );
}

#[tokio::test]
async fn passive_cluster_shows_its_role_and_the_age_of_local_reads() {
    let regions = Regions::start().await;
    regions.west.says(
        "GetPeer",
        [Reply::Message(Vec::new(), vec![("mesh-staleness-ms", "41200".into())])],
    );
    let ran = in_both(&regions, "peers get p1 --in-cluster eu-west --consistency local").await;
    assert_eq!(
        ran.err,
        "note: read from eu-west, which is not active; the data may be 41 s old\n"
    );

    let status = v1::Status {
        role: "passive".into(),
        active_cluster: "us-east".into(),
        ..records::status()
    };
    let ran = mesh(Fake::default().says("GetStatus", [Reply::ok(&status)]), "status").await;
    assert!(ran.out.contains("passive; us-east is active"), "{}", ran.out);
}

#[tokio::test]
async fn flags_without_their_mode_are_usage_errors() {
    let node = Fake::default();
    for line in [
        "clusters promote b --allow-data-loss",
        "clusters promote b --fencing manual",
        "replication tail --dry-run",
        "replication tail --export - --dry-run",
        "replication watch --interval 1ms",
    ] {
        assert_eq!(mesh(&node, line).await.exit, 2, "{line}");
    }
    assert!(node.asked().is_empty());
}

#[tokio::test]
async fn yes_confirms_only_a_planned_promotion_in_a_replicated_mesh() {
    for (role, flags, confirm) in [
        ("active", "--yes", "eu-west"),
        ("active", "--wait", ""),
        ("active", "--yes --confirm typo", "typo"),
        ("active", "--yes --emergency", ""),
        ("", "--yes", ""),
    ] {
        let node = Fake::default();
        let status = v1::Status {
            role: role.into(),
            ..records::status()
        };
        node.says("GetStatus", [Reply::ok(&status)])
            .says("GetReplication", [Reply::ok(&outage())])
            .says(
                "PromoteCluster",
                [Reply::Bare(Code::PermissionDenied, "ends the command")],
            );
        mesh(&node, &format!("clusters promote eu-west {flags}")).await;
        let sent: Vec<v1::PromoteClusterRequest> = node.requests("PromoteCluster");
        assert_eq!(sent[0].confirm, confirm, "{role} {flags}");
    }
}
