//! Pins the encoding of the stream's frames, which clusters of different releases exchange.

use std::time::Duration;

use statemachine::{Epoch, Hash, Position, Revision, Term};

use super::stream::{self, AckSummary, Fetch, Item, SeedCause, SeedRead, Summary, TailQuery, Tip, TipSummary};
use super::*;

const TERM: Term = Term {
    epoch: Epoch(1026),
    turn: 2,
};

fn cluster() -> ClusterId {
    "eu".parse().unwrap()
}

/// Returns a frame in hex, after checking that it decodes whole and that no prefix of it does.
fn line<T: Serialize + DeserializeOwned>(body: T) -> String {
    let header = Header {
        mesh: "m".parse().unwrap(),
        root: Some(TimelineId(7)),
        cluster: Some(cluster()),
        level: 3,
    };
    let bytes = Frame { header, body }.encode();
    assert_eq!(Frame::<T>::decode(&bytes).unwrap().encode(), bytes);
    assert!((0..bytes.len()).all(|length| Frame::<T>::decode(&bytes[..length]).is_err()));
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n"
}

fn requests() -> [stream::Request; 5] {
    let fetch = Fetch {
        serial: 1,
        term: TERM,
        position: Position {
            timeline: TimelineId(8),
            revision: Revision(9),
        },
        chain: Hash([1; 32]),
        digest: Hash([2; 32]),
        vector: vec![(cluster(), Epoch(1), 4)],
        credit: 5,
        wait: true,
        any_node: false,
        confirm: true,
        endpoints: vec!["h:1".into()],
        tails: 6,
    };
    [
        stream::Request::Fetch(Box::new(fetch)),
        stream::Request::Seed(SeedRead {
            serial: 1,
            session: 2,
            offset: 3,
            credit: 4,
            cause: SeedCause::Requested,
        }),
        stream::Request::Summary,
        stream::Request::Status,
        stream::Request::Tails(TailQuery {
            only: None,
            after: Some((Hash([3; 32]), Revision(4))),
            limit: 5,
        }),
    ]
}

fn responses() -> [stream::Response; 7] {
    let ([held, age, lag], bytes, head) = (
        [1, 2, 3].map(Duration::from_secs),
        Bytes::from_static(b"x"),
        Revision(9),
    );
    let tip = Tip {
        term: TERM,
        head,
        level: 3,
        active: true,
        serving: false,
        held,
        lag_before: age,
        lag_after: lag,
    };
    let summary = Summary {
        term: TERM,
        revision: head,
        acks: vec![AckSummary {
            cluster: cluster(),
            revision: head,
            age,
            lag: Some(lag),
            tails: 4,
        }],
        tip: Some(TipSummary {
            cluster: cluster(),
            term: TERM,
            head,
            age,
            lag,
            staleness: None,
            writes_per_second: 5,
        }),
    };
    [
        stream::Response::Units {
            tip,
            items: bytes.clone(),
        },
        stream::Response::SeedNeeded(SeedCause::Compacted {
            has: Revision(1),
            oldest: head,
        }),
        stream::Response::Elsewhere {
            term: TERM,
            active: cluster(),
            endpoints: vec!["h:1".into()],
        },
        stream::Response::Seed {
            bytes: bytes.clone(),
            last: true,
        },
        stream::Response::Summary(summary),
        stream::Response::Status(bytes.clone()),
        stream::Response::Tails(bytes),
    ]
}

#[test]
fn frames_keep_their_encoding() {
    let failures = [
        Response::NotLeader(Some("h:1".into())),
        Response::Unavailable("x".into()),
        Response::Refused(Refusal::OlderLevel {
            cluster: cluster(),
            found: 3,
            needed: 4,
        }),
        Response::Refused(Refusal::Connection("x".into())),
    ];
    let mut text = requests().map(Request::Stream).map(line).concat();
    text += &responses().map(Response::Stream).map(line).concat();
    text += &failures.map(line).concat();
    text += &line(Item {
        unit: vec![1],
        chain: Hash([2; 32]),
        digest: Hash([3; 32]),
    });
    text += &line(Request::Fencing(fencing::Request::Hearing));
    text += &line(Response::Fencing(fencing::Response::Hearing(fencing::Hearing {
        silence: Duration::from_secs(1),
        named: Some((TERM, Revision(9))),
        votes: true,
        obstacle: Some("x".into()),
    })));
    text += &line(Request::Fencing(fencing::Request::TryVoters));
    text += &line(Response::Fencing(fencing::Response::ReachesVoters(true)));
    assert!(text == include_str!("golden.txt"), "the encoding changed to:\n{text}");
}
