mod index;

use std::{
    sync::Arc,
    task::{Context, Waker},
};

use prometheus_client::metrics::counter::Counter;
use prost::Message;
use proto::{methods, v1};
use statemachine::{
    Change, Hash, MeshId, MeshState, Origin, Outcome, Position, Record, RecordedUnit, Rejection, Revision, Stamp,
    TimelineId, Unit,
    record::{Attributes, Health, Meta, Peer, PeerStatus},
};

use super::{
    feed::FeedPoll,
    feeds::{Feeds, Subscription},
    filter::WatchFilter,
    frames::{Event, Wire},
};

fn at(revision: u64) -> Position {
    let timeline = if revision == 0 { TimelineId(0) } else { TimelineId(7) };
    Position {
        timeline,
        revision: Revision(revision),
    }
}

fn mesh() -> MeshId {
    MeshId::new("m").unwrap()
}

fn peer(id: &str, zone: &str, changed: u64) -> Record {
    let spec = statemachine::record::PeerSpec {
        cluster: statemachine::ClusterId::new("c1").unwrap(),
        role: String::new(),
        region: String::new(),
        zone: String::new(),
        endpoints: vec!["h:1".into()],
        labels: Attributes::from([("zone".to_owned(), zone.to_owned())]),
        metadata: Attributes::new(),
        weight: 100,
    };
    Record::Peer(Arc::new(Peer {
        joined: None,
        id: statemachine::PeerId::new(id).unwrap(),
        spec,
        status: PeerStatus::Active,
        status_before_drain: None,
        health: Health::Unknown,
        health_since_ms: 0,
        operation: None,
        status_reason: String::new(),
        meta: Meta {
            version: changed,
            changed: at(changed),
            ..Meta::default()
        },
    }))
}

fn recorded(revision: u64, outcome: Outcome) -> RecordedUnit {
    let unit = Unit {
        position: at(revision),
        parent: at(revision - 1),
        stamp: Stamp::default(),
        origin: Origin::system("tests", statemachine::NodeId(1), 0),
        action: "peers.patch".into(),
        target: "peer/p".into(),
        outcome,
    };
    RecordedUnit {
        bytes: unit.encode().into(),
        unit,
        chain: Hash::default(),
        digest: Hash::default(),
    }
}

fn applied(revision: u64, changes: Vec<(Option<Record>, Option<Record>)>) -> RecordedUnit {
    let changes = changes.into_iter().map(|(before, after)| Change { before, after });
    let outcome = Outcome::Applied {
        changes: changes.collect(),
        events: Vec::new(),
    };
    recorded(revision, outcome)
}

fn subject(action: &str, message: &impl Message) -> WatchFilter {
    let method = methods::by_action(action).unwrap();
    WatchFilter::parse(method, &message.encode_to_vec(), 3).unwrap().0
}

fn decoded(event: &Event, subject: &WatchFilter) -> v1::WatchMessage {
    let bytes = event.encoded_for(Wire::Grpc, &subject.method.output);
    v1::WatchMessage::decode(&bytes[5..]).unwrap()
}

#[test]
fn change_type_is_relative_to_the_filter() {
    use v1::watch_message::change::Type;
    let request = v1::WatchPeersRequest {
        selector: "zone=b".into(),
        ..Default::default()
    };
    let zone_b = subject("peers.watch", &request);
    let told = |before: Option<Record>, after: Option<Record>| {
        let event = zone_b.event(
            &applied(5, vec![(before, after)]),
            Hash::default(),
            &mesh(),
            &MeshState::default(),
        )?;
        let message = decoded(&event, &zone_b);
        assert_eq!(message.revision, 5);
        match message.message {
            Some(v1::watch_message::Message::Unit(unit)) => Some(unit.changes[0].r#type()),
            other => panic!("{other:?}"),
        }
    };
    let (a, b) = (|| Some(peer("p", "a", 4)), || Some(peer("p", "b", 4)));
    for (before, after, expected) in [
        (None, b(), Some(Type::Added)),
        (a(), b(), Some(Type::Added)),
        (b(), b(), Some(Type::Changed)),
        (b(), a(), Some(Type::Removed)),
        (b(), None, Some(Type::Removed)),
        (a(), a(), None),
        (None, a(), None),
        (a(), None, None),
    ] {
        assert_eq!(told(before.clone(), after.clone()), expected, "{before:?} {after:?}");
    }
    // All matching changes of a revision are in one message.
    let both = applied(
        6,
        vec![
            (None, b()),
            (None, Some(peer("q", "a", 6))),
            (None, Some(peer("r", "b", 6))),
        ],
    );
    let event = zone_b
        .event(&both, Hash::default(), &mesh(), &MeshState::default())
        .unwrap();
    let Some(v1::watch_message::Message::Unit(unit)) = decoded(&event, &zone_b).message else {
        panic!("no unit");
    };
    let ids: Vec<_> = unit.changes.iter().map(|change| change.id.as_str()).collect();
    assert_eq!(ids, ["p", "r"]);
    // A rejected command changes nothing, but appears in the audit trail.
    let rejected = recorded(7, Outcome::Rejected(Rejection::MeshNotInitialized));
    assert!(
        zone_b
            .event(&rejected, Hash::default(), &mesh(), &MeshState::default())
            .is_none()
    );
    let trail = subject("audit.watch", &v1::WatchAuditRequest::default());
    assert!(
        trail
            .event(&rejected, Hash::default(), &mesh(), &MeshState::default())
            .is_some()
    );
}

/// Adds a watcher of all peers at revision 1.
fn subscribe(feeds: &Arc<Feeds>) -> Subscription {
    let subject = subject("peers.watch", &v1::WatchPeersRequest::default());
    feeds.subscribe(subject, &mesh(), Counter::default(), Revision(1), &[])
}

fn push(feeds: &Feeds, revision: u64) {
    let change = vec![(None, Some(peer("p", "a", revision)))];
    feeds.push(&applied(revision, change), Hash::default(), &MeshState::default());
}

fn next(subscription: &Subscription, revision: u64) -> FeedPoll {
    subscription.next(at(revision), &Context::from_waker(Waker::noop()))
}

#[test]
fn feed_keeps_messages_until_all_watchers_have_them() {
    let feeds = Feeds::new(at(1), 1 << 20, 10);
    let (slow, quick) = (subscribe(&feeds), subscribe(&feeds));
    for revision in 2..=4 {
        push(&feeds, revision);
    }
    for revision in 1..4 {
        assert!(matches!(next(&quick, revision), FeedPoll::Event(event, _) if event.position == at(revision + 1)));
    }
    assert!(matches!(next(&quick, 4), FeedPoll::Idle(head) if head == at(4)));
    assert_eq!(feeds.trim(), 3);
    assert!(matches!(next(&slow, 1), FeedPoll::Event(event, 3) if event.position == at(2)));
    drop(slow);
    assert_eq!(feeds.trim(), 0);
    // No registered watcher needs the messages, so they are dropped. A later watcher reads history.
    let late = subscribe(&feeds);
    assert!(matches!(next(&late, 1), FeedPoll::Behind));
    assert_eq!(feeds.trim(), 3);
    assert!(matches!(next(&late, 4), FeedPoll::Idle(_)));
    // A watcher that has read history ahead of the feed gets no duplicates.
    push(&feeds, 5);
    assert!(matches!(next(&late, 5), FeedPoll::Idle(_)));
}

#[test]
fn messages_over_the_budget_are_read_from_history() {
    let feeds = Feeds::new(at(1), 1, 10);
    let watcher = subscribe(&feeds);
    push(&feeds, 2);
    push(&feeds, 3);
    assert!(matches!(next(&watcher, 1), FeedPoll::Behind));
    assert!(matches!(next(&watcher, 2), FeedPoll::Event(event, 1) if event.position == at(3)));
}

#[test]
fn feed_reset_sends_all_watchers_to_history() {
    let feeds = Feeds::new(at(1), 1 << 20, 10);
    let mut watcher = subscribe(&feeds);
    push(&feeds, 2);
    feeds.reset_to(at(9));
    // Even a watcher at or beyond the head revision, because it may be on another timeline.
    for revision in [1, 9, 12] {
        assert!(matches!(next(&watcher, revision), FeedPoll::Behind), "{revision}");
    }
    watcher.accept_resets();
    assert!(matches!(next(&watcher, 9), FeedPoll::Idle(_)));
}

#[test]
fn progress_message_carries_a_resume_token() {
    let feed = &subscribe(&Feeds::new(at(1), 1 << 20, 10)).feed;
    let message = decoded(&feed.progress(at(1), None), &feed.filter);
    assert_eq!(message.revision, 1);
    let cursor = crate::read::cursor::Cursor::decode(&message.token, &mesh(), feed.filter.filter).unwrap();
    assert_eq!(cursor.position, at(1));
}

/// Tokens from the first release at revision 42 of timeline 7, for watches with no filters and with all filters. They
/// must never change, because nodes of different releases accept each other's tokens.
#[test]
fn tokens_are_those_of_the_first_release() {
    const MESH_AND_POSITION: &str = "AQEY6Q6KMkabAAAAAAAAAAAAAAAAAAAABwAAAAAAAAAq";
    let position = Position {
        timeline: TimelineId(7),
        revision: Revision(42),
    };
    for (action, request, filter) in [
        ("mesh.watch", r#"{}"#, "x0M2DFx0TENzL6HSB3d7Mg"),
        (
            "mesh.watch",
            r#"{"kinds":["peer","cluster"],"cluster":"c1","id":"x"}"#,
            "Jev8J4o_-SvgwlbonY61fQ",
        ),
        ("peers.watch", r#"{}"#, "NIXvauUblKVIQ3qZj8ah9g"),
        (
            "peers.watch",
            r#"{"status":"CORDONED","cluster":"c1","selector":"zone=a","id":"p1"}"#,
            "OecoAmaJ615kkLRNQ3ix9Q",
        ),
        ("operations.watch", r#"{}"#, "8ZRBaJDXEtQiWRJV1wvWsw"),
        (
            "operations.watch",
            r#"{"state":"RUNNING","target":"peer/p1","id":"op-1"}"#,
            "aFjq2Nf3wUIJ2bbLcA6iEw",
        ),
        ("clusters.watch", r#"{}"#, "jIWop2otCTDiOYh1pRCGNw"),
        (
            "clusters.watch",
            r#"{"state":"ACTIVE","id":"c1"}"#,
            "WNNXwWKC-cxYLY9CbmCIAQ",
        ),
        ("config.watch", r#"{}"#, "Rgn_nTP6E9cF9WmmTJg0uQ"),
        ("approvals.watch", r#"{}"#, "JLcCR1x1y81V32TpZ0hbKg"),
        (
            "approvals.watch",
            r#"{"status":"PENDING_APPROVAL","target":"peer/p1","requester":"alice","action":"peers.drain","id":"ap-1"}"#,
            "pcbeII-aO-uH1U-WFPPMlw",
        ),
        ("namespaces.watch", r#"{}"#, "fgPOxxG22dplGAw0l6i0Lw"),
        (
            "namespaces.watch",
            r#"{"phase":"ACTIVE","id":"orders"}"#,
            "nMGcSLDTjvsuE4FPh_BcQg",
        ),
        ("shards.watch", r#"{}"#, "zHM-K1apI6dP7FmWuEvv8Q"),
        (
            "shards.watch",
            r#"{"namespace":"orders","owner":"p1","status":"ACTIVE","peer":"p2","shard":7}"#,
            "KWCp9jDsMEyGhk0twmo9ZA",
        ),
        ("audit.watch", r#"{}"#, "ovLTzHvy4IT-3kumX8EMDQ"),
        (
            "audit.watch",
            r#"{"actor":"alice","target":"peer/p1","action":"peers.drain","outcome":"APPLIED","ticket":"OPS-1","includeCanonical":true}"#,
            "M69vmoh0QqLPOP87vUTmOg",
        ),
    ] {
        let method = methods::by_action(action).unwrap();
        let message = proto::json::read(&method.input, request.as_bytes()).unwrap();
        let (subject, _) = WatchFilter::parse(method, &message.encode_to_vec(), 2).unwrap();
        let expected = format!("{MESH_AND_POSITION}{filter}");
        assert_eq!(subject.token(&mesh(), position), expected, "{action} {request}");
    }
}
