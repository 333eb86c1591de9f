use proto::v1::{
    Peer, WatchMessage,
    audit_record::{self, record::Record as Form},
    watch_message::{Begun, Change, Message, Progress, Snapshot, Unit},
};

use super::*;
use crate::watches::{filter::LABEL, watcher::Refusal};

/// A change of a peer's switch: the peer, and the values before and after. An empty value stands for no peer.
type Switch = (&'static str, &'static str, &'static str);

/// The changes of the revisions from 1. A new timeline begins after revision 4.
const REVISIONS: [&[Switch]; 6] = [
    &[("a", "", "on"), ("b", "", "off")],
    &[("b", "off", "on")],
    &[("c", "", "off")],
    &[("a", "on", "off"), ("b", "on", "off")],
    &[("c", "off", "on")],
    &[("a", "off", "on")],
];

fn peer(id: &str, switch: &str) -> Option<audit_record::Record> {
    let peer = Peer {
        id: id.into(),
        labels: [(LABEL.into(), switch.into())].into(),
        ..Peer::default()
    };
    let record = Some(Form::Peer(peer));
    (!switch.is_empty()).then_some(audit_record::Record { record })
}

fn timeline(revision: u64) -> String {
    if revision <= 4 { "old" } else { "new" }.into()
}

fn trail() -> Trail {
    let mut trail = Trail::default();
    for (revision, switches) in (1..).zip(REVISIONS) {
        let changes = switches.iter().map(|(id, before, after)| audit_record::Change {
            kind: "peer".into(),
            id: (*id).into(),
            before: peer(id, before),
            after: peer(id, after),
        });
        trail.push(&AuditRecord {
            revision,
            timeline: timeline(revision),
            changes: changes.collect(),
            ..AuditRecord::default()
        });
    }
    trail
}

fn message(revision: u64, message: Message) -> WatchMessage {
    WatchMessage {
        message: Some(message),
        token: "token".into(),
        revision,
    }
}

fn begun(revision: u64) -> WatchMessage {
    let node = "1".into();
    message(
        revision,
        Message::Begun(Begun {
            node,
            ..Begun::default()
        }),
    )
}

/// Returns the start of a watch whose snapshot has these peers.
fn snapshot(revision: u64, peers: &[&str]) -> Vec<WatchMessage> {
    let items = peers.iter().filter_map(|id| peer(id, "on")).collect();
    let (token, last) = (String::new(), true);
    vec![
        WatchMessage {
            token,
            ..begun(revision)
        },
        message(revision, Message::Snapshot(Snapshot { items, last })),
    ]
}

fn progress(revision: u64) -> WatchMessage {
    message(revision, Message::Progress(Progress::default()))
}

fn unit_of(revision: u64, timeline: String, form: Type, switches: &[Switch]) -> WatchMessage {
    let changes = switches.iter().map(|(id, before, after)| Change {
        r#type: form.into(),
        kind: "peer".into(),
        id: (*id).into(),
        before: peer(id, before),
        after: peer(id, after),
    });
    let changes = changes.collect();
    message(
        revision,
        Message::Unit(Unit {
            timeline,
            changes,
            ..Unit::default()
        }),
    )
}

fn unit(revision: u8, form: Type) -> WatchMessage {
    unit_of(
        revision.into(),
        timeline(revision.into()),
        form,
        REVISIONS[usize::from(revision) - 1],
    )
}

/// The messages of a watch of the peers whose switch is on. Revision 2 has the index 2.
fn correct() -> Vec<WatchMessage> {
    let rest = [
        unit(2, Type::Added),
        progress(3),
        begun(3),
        unit(4, Type::Removed),
        unit(5, Type::Added),
        unit(6, Type::Added),
    ];
    [snapshot(1, &["a"]), rest.into()].concat()
}

/// Returns a session, which may end with a refusal's code and revision.
fn session(messages: Vec<WatchMessage>, refusal: Option<(&str, u64)>) -> Session {
    let mut session = Session::default();
    for (at_us, message) in (0..).zip(messages) {
        session.take(message, at_us);
    }
    session.refusal = refusal.map(|(code, revision)| {
        let (code, detail) = (code.into(), String::new());
        (Refusal { code, detail, revision }, 100)
    });
    session
}

fn checked(sessions: Vec<Session>, nodes: &[u64]) -> Record {
    let watcher = WatcherLog {
        name: "watcher".into(),
        filter: Filter::Selector,
        sessions,
    };
    let mut record = Record::default();
    check(&trail(), &[watcher], nodes, &mut record);
    record
}

/// Returns the broken guarantee and the steps of its history, or an empty text.
fn verdict(sessions: Vec<Session>) -> String {
    let text = |violation: &Violation| {
        let steps: Vec<_> = violation
            .history
            .iter()
            .map(|step| step.label.split(',').next().unwrap())
            .collect();
        format!(
            "{}: {}",
            violation.guarantee.trim_start_matches("watches are "),
            steps.join("; ")
        )
    };
    checked(sessions, &[1]).violations.iter().map(text).collect()
}

#[test]
fn correct_watch_passes() {
    let record = checked(vec![session(correct(), None)], &[1]);
    assert!(record.passed(), "{record:?}");
}

#[test]
fn each_planted_bug_breaks_its_guarantee_with_the_smallest_history() {
    type Plant = fn(&mut Vec<WatchMessage>);
    let plants: [(Plant, &str); 11] = [
        (
            |all| all.swap(6, 7),
            "ordered: revision 4; revision 5 is next; revision 6; revision 5",
        ),
        (
            |all| all.insert(6, unit(4, Type::Removed)),
            "unique: revision 4; revision 4",
        ),
        (
            |all| drop(all.remove(6)),
            "reliable: revision 4; revision 5 is next; revision 6",
        ),
        (|all| all.truncate(7), "reliable: revision 5; revision 6 is next"),
        (
            |all| all[5] = unit_of(4, timeline(4), Type::Removed, &REVISIONS[3][..1]),
            "atomic: begins after 3; revision 4",
        ),
        (
            |all| drop(all.splice(4..6, [begun(4)])),
            "resumable: progress to 3; revision 4 is next; begins after 4",
        ),
        (
            |all| all.swap(2, 3),
            "bookmarkable: snapshot of 1; revision 2 is next; progress to 3; revision 2",
        ),
        // The filter forgets the records that leave it, lets another one through, or mislabels one that enters.
        (
            |all| drop(all.remove(5)),
            "reliable: begins after 3; revision 4 is next; revision 5",
        ),
        (|all| all[3] = unit(3, Type::Added), "exact: revision 2; revision 3"),
        (
            |all| all[2] = unit(2, Type::Changed),
            "exact: snapshot of 1; revision 2",
        ),
        (
            |all| drop(all.splice(..2, snapshot(1, &[]))),
            "exact: begins after 1; snapshot of 1",
        ),
    ];
    for (plant, expected) in plants {
        let mut messages = correct();
        plant(&mut messages);
        assert_eq!(verdict(vec![session(messages, None)]), expected);
    }
}

#[test]
fn watcher_that_saw_a_cut_revision_must_be_told_that_it_diverged() {
    let cut = || {
        [
            &correct()[..6],
            &[unit_of(5, "old".into(), Type::Added, &[("b", "off", "on")])],
        ]
        .concat()
    };
    let anew = || session(snapshot(6, &["a", "c"]), None);
    assert_eq!(verdict(vec![session(cut(), Some(("diverged", 4))), anew()]), "");
    assert_eq!(
        verdict(vec![session(snapshot(5, &["b"]), Some(("diverged", 4))), anew()]),
        ""
    );

    let resumed = [cut(), vec![begun(5), unit(6, Type::Added)]].concat();
    assert_eq!(verdict(vec![session(resumed, None)]), "exact: revision 4; revision 5");

    // The revisions up to the fork are still checked.
    let mut gap = cut();
    gap.remove(5);
    let found = verdict(vec![session(gap, Some(("diverged", 4))), anew()]);
    assert_eq!(found, "reliable: begins after 3; revision 4 is next; revision 5");
}

#[test]
fn refusal_of_a_valid_token_is_not_resumable() {
    for (messages, code, revision) in [
        (7, "diverged", 3),
        (6, "diverged", 4),
        (6, "compacted", 5),
        (6, "token_mismatch", 0),
    ] {
        let found = verdict(vec![session(correct()[..messages].to_vec(), Some((code, revision)))]);
        assert_eq!(
            found,
            format!("resumable: revision {}; refused with {code}", messages - 2)
        );
    }
}

#[test]
fn run_without_events_or_with_an_idle_node_does_not_count() {
    let record = checked(vec![session(snapshot(6, &["a", "c"]), None)], &[1, 2]);
    assert_eq!(record.violations, []);
    assert_eq!(record.missing.len(), 6, "{record:?}");
    assert_eq!(record.missing[5], "watches: node 2 served none");
}
