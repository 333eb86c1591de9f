//! Alarms: their output, and the request that disarms one.

use proto::v1::{Alarm, DisarmAlarmRequest, ListAlarmsResponse, Status, node::Rebuild, status};

use crate::{
    fake::{Fake, Reply},
    golden::formats,
    mesh, records,
};

fn alarms() -> ListAlarmsResponse {
    let mut items = records::status().alarms;
    items.push(Alarm {
        name: "CLOCK".into(),
        node: 1,
        detail: "its clock is 4000 ms behind the others' (± 2 ms), \u{1b}[31mover the limit of 1000 ms".into(),
        since: None,
    });
    ListAlarmsResponse { items }
}

fn node() -> Fake {
    let node = Fake::default();
    node.says("ListAlarms", [Reply::ok(&alarms())])
        .says("DisarmAlarm", [Reply::ok(&ListAlarmsResponse::default())]);
    node
}

#[tokio::test]
async fn list_matches_goldens_in_every_format() {
    let node = node();
    formats(&node, "alarms-list", "alarms list", 0).await;
}

#[tokio::test]
async fn empty_alarm_list_prints_a_note_only_in_tables() {
    let node = Fake::default();
    node.says("ListAlarms", [Reply::ok(&ListAlarmsResponse::default())]);
    let ran = mesh(&node, "alarms list").await;
    assert_eq!((ran.exit, ran.out.as_str(), ran.err.as_str()), (0, "", "no alarms\n"));
    let ran = mesh(&node, "alarms list -o json").await;
    assert_eq!((ran.exit, ran.err.as_str()), (0, ""));
    let shown: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(shown, proto::json::to_value(&ListAlarmsResponse::default()).unwrap());
}

/// The control plane is up but the data plane may be down, so the mesh is unhealthy despite a quorum.
#[tokio::test]
async fn critical_finding_makes_status_exit_1_in_every_format() {
    let silence = Alarm {
        name: "MASS_SILENCE".into(),
        node: 0,
        detail: "18 of 18 peers are silent at once".into(),
        since: None,
    };
    let peers_by_health = status::PeersByHealth {
        suspect: 18,
        ..status::PeersByHealth::default()
    };
    let status = Status {
        nodes: records::status().nodes.into_iter().take(2).collect(),
        alarms: vec![silence.clone()],
        peers: Some(status::PeersByStatus {
            active: 17,
            draining: 1,
            ..status::PeersByStatus::default()
        }),
        peers_by_health: Some(peers_by_health),
        health: "unhealthy".into(),
        findings: vec![status::Finding {
            name: silence.name.clone(),
            severity: "critical".into(),
            summary: "too many peers are silent".into(),
            detail: silence.detail.clone(),
            hint: "run `mesh presence list`".into(),
            ..Default::default()
        }],
        ..records::status()
    };
    let node = Fake::default();
    node.says("GetStatus", [Reply::ok(&status)])
        .says("ListAlarms", [Reply::ok(&ListAlarmsResponse { items: vec![silence] })]);
    assert_eq!(mesh(&node, "status -o json").await.exit, 1);
    assert_eq!(mesh(&node, "status --consistency local").await.exit, 0);
    let ran = mesh(&node, "status").await;
    assert!(ran.exit == 1 && ran.err.contains("mesh presence list"), "{}", ran.err);
    for said in [
        "mesh demo, cluster dev-1: UNHEALTHY: too many peers are silent\n",
        " 18 (18 suspect), of which 1 draining\n",
        " 96 (95 active, 1 disabled); 40 owned by silent peers: see `mesh presence list`\n",
        "MASS_SILENCE  -     -      18 of 18 peers are silent at once\n",
    ] {
        assert!(ran.out.contains(said), "{said}: {}", ran.out);
    }
    let ran = mesh(&node, "alarms list").await;
    assert_eq!(
        ran.out,
        "ALARM         NODE  SINCE  DETAIL\nMASS_SILENCE  -     -      18 of 18 peers are silent at once\n"
    );
}

#[tokio::test]
async fn status_says_that_nothing_commits_if_an_answering_voter_cannot_count() {
    let mut status = records::status();
    status.quorum = false;
    status.unhealthy_reason = "node 2 is being rebuilt, and node 3 does not respond".into();
    status.nodes[1].rebuild = Some(Rebuild::default());
    let server = Fake::default();
    server.says("GetStatus", [Reply::ok(&status)]);
    let ran = mesh(&server, "status").await;
    let line = "none: nothing can be committed, although 2 of 3 voters respond; node 2 is being rebuilt";
    assert!(ran.exit == 1 && ran.out.contains(line), "{}", ran.out);
}

#[tokio::test]
async fn disarm_sends_node_name_and_reason() {
    let node = node();
    let ran = mesh(&node, "alarms disarm 3 nospace --reason grown --ticket OPS-9").await;
    assert_eq!(
        (ran.exit, ran.out.as_str()),
        (0, "alarm NOSPACE of node 3 disarmed\n"),
        "{}",
        ran.err
    );
    let asked: DisarmAlarmRequest = node.asked()[0].message();
    let DisarmAlarmRequest {
        node: of,
        name,
        reason,
        ticket,
    } = asked;
    assert_eq!(
        (of, name.as_str(), reason.as_str(), ticket.as_str()),
        (3, "nospace", "grown", "OPS-9")
    );
    let ran = mesh(&node, "alarms disarm 3 NOSPACE -o json").await;
    let shown: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(shown, proto::json::to_value(&ListAlarmsResponse::default()).unwrap());
    for wrong in ["alarms disarm 0 CLOCK", "alarms disarm three CLOCK", "alarms disarm 3"] {
        assert_eq!(mesh(&node, wrong).await.exit, 2, "{wrong}");
    }
}
