//! `mesh why`

use proto::v1::{
    ExplainKeyRequest, FencingToken, KeyTimeline, Serving,
    key_timeline::{Change, Outage, UnwatchedPeriod},
    serving::State,
};

use crate::{
    fake::{Fake, Reply},
    golden::{check, shown},
    mesh,
    records::ago,
};

fn timeline() -> KeyTimeline {
    let cause = |state: State, seconds, cause: &str, detail: &str| Serving {
        state: state.into(),
        since: ago(seconds),
        cause: cause.into(),
        detail: detail.into(),
        peer: String::new(),
    };
    let failing = cause(State::Unserved, 70, "requests_fail", "requests fail on p2: \u{1b}[2J");
    KeyTimeline {
        unwatched: [(3_000, ago(2_970)), (2_000, ago(1_975)), (720, ago(590)), (80, None)]
            .map(|(seconds, until)| UnwatchedPeriod {
                since: ago(seconds),
                until,
            })
            .into(),
        namespace: "orders".into(),
        key_hash: "b000000000000001".into(),
        from: ago(3_660),
        to: ago(60),
        serving: Some(failing.clone()),
        changes: vec![Change {
            at: ago(600),
            shard: 11,
            owner: "p2".into(),
            token: Some(FencingToken {
                mesh_epoch: 1,
                shard_epoch: 8,
            }),
            detail: "moved from p1 on request".into(),
            asked_by: "alice".into(),
            ticket: "OPS-1".into(),
            reason: "bad disk".into(),
            ..Change::default()
        }],
        outages: vec![
            Outage {
                serving: Some(cause(State::Uncertain, 700, "moving", "its move waits for p1 to stop")),
                later_causes: vec![cause(State::Unserved, 600, "starting", "p2 is starting")],
                until: ago(590),
            },
            Outage {
                serving: Some(failing),
                ..Outage::default()
            },
        ],
        unknown: vec!["The history before 2026-09-21T13:12:20Z is compacted.".into()],
        failure: None,
    }
}

#[tokio::test]
async fn why_sends_only_the_hash_and_shows_the_cause_first() {
    let node = Fake::default();
    node.says("ExplainKey", [Reply::ok(&timeline())]);
    let mut transcript = String::new();
    for line in [
        "why orders customer-17 --at -1m --since 2h",
        "why orders customer-17 --at teatime",
    ] {
        transcript += &format!("$ mesh {line}\n{}", shown(&mesh(&node, line).await));
    }
    check("why.txt", &transcript);
    let expected = ExplainKeyRequest {
        namespace: "orders".into(),
        key: String::new(),
        key_hash: format!("{:016x}", api_client::shards::key_hash(b"customer-17")),
        at: ago(60),
        since: Some(prost_types::Duration {
            seconds: 7_200,
            nanos: 0,
        }),
    };
    let sent: Vec<ExplainKeyRequest> = node.asked().iter().map(|asked| asked.message()).collect();
    assert_eq!(sent, [expected]);
}
