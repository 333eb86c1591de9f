//! Runs many operators with approvals, mass drains and watches. Then tests the checker by planting bugs in the
//! recording.

use std::time::Duration;

use meshkit_jepsen_style_tests::operators::{
    Evidence, Plan, Verdict, check,
    journal::{self, CallOutcome, Entry},
    run,
    trail_index::TrailIndex,
};
use proto::v1::{
    AuditRecord, Operation, approval,
    audit_record::{Outcome, record::Record},
    operation,
};

fn small_plan() -> Plan {
    Plan {
        operators: 20,
        peers: 150,
        clusters: 24,
        length: Duration::from_secs(8),
        rounds: 0,
        watch_all: true,
        kill: true,
        seed: 1,
        environment: Vec::new(),
    }
}

#[test]
fn nothing_is_lost_or_doubled_among_many_operators() {
    let _alone = super::registers::alone();
    let plan = small_plan();
    let verdict = run(&plan, true, |_| {}).unwrap();
    assert!(verdict.passed(), "seed {}\n{}", plan.seed, verdict.summary());
    println!("{}", verdict.summary());
    assert_eq!(check(&evidence(&verdict, verdict.trail.clone())), Vec::<String>::new());
    let mut with_twins = verdict.evidence.clone();
    add_failed_twins(&mut with_twins.journal);
    assert_eq!(check(&with_twins), Vec::<String>::new());
    for (name, plant, found) in PLANTED {
        let mut planted = Recording {
            trail: verdict.trail.clone(),
            evidence: verdict.evidence.clone(),
        };
        assert!(plant(&mut planted).is_some(), "{name}: there is nothing to plant it in");
        let complaints = check(&Evidence {
            audit: book(&planted.trail),
            ..planted.evidence
        });
        assert!(
            complaints.iter().any(|complaint| complaint.contains(found)),
            "{name} was not noticed as `{found}`, but as {:?}",
            complaints.iter().take(5).collect::<Vec<_>>()
        );
    }
}

#[test]
fn run_continues_until_every_required_event_has_happened() {
    let _alone = super::registers::alone();
    // The plan has no phase, so every required event is missing at first.
    let plan = Plan {
        kill: false,
        ..small_plan()
    };
    let verdict = run(&plan, false, |_| {}).unwrap();
    assert!(verdict.passed(), "seed {}\n{}", plan.seed, verdict.summary());
    assert!(!verdict.phases.is_empty());
}

fn failed() -> CallOutcome {
    CallOutcome::Failed {
        code: "not_leader".to_owned(),
    }
}

/// Puts a failed call before each successful one. That is no violation: a call may fail while its twin succeeds.
fn add_failed_twins(journal: &mut Vec<Entry>) {
    let twins = journal.iter().filter(|entry| done(&entry.outcome)).map(|entry| Entry {
        outcome: failed(),
        ..entry.clone()
    });
    let twins: Vec<_> = twins.collect();
    journal.splice(0..0, twins);
}

fn evidence(verdict: &Verdict, trail: Vec<AuditRecord>) -> Evidence {
    Evidence {
        audit: book(&trail),
        ..verdict.evidence.clone()
    }
}

fn book(trail: &[AuditRecord]) -> TrailIndex {
    let mut book = TrailIndex::default();
    trail.iter().for_each(|record| book.add(record));
    book
}

/// A recorded run, to plant bugs in.
struct Recording {
    trail: Vec<AuditRecord>,
    evidence: Evidence,
}

type Plant = fn(&mut Recording) -> Option<()>;

const PLANTED: &[(&str, Plant, &str)] = &[
    (
        "an acknowledged change that left no audit record",
        lost,
        "no audit record of it",
    ),
    ("a hole in the trail", lost, "follows"),
    ("a change that was carried out twice", doubled, "more than once"),
    ("a duplicate change without a ticket", doubled_unsigned, "left its mark"),
    (
        "a change that was rejected and took effect",
        rejected_applied,
        "rejected, but the trail disagrees",
    ),
    (
        "a rejection without an audit record",
        rejection_lost,
        "no audit record of it",
    ),
    ("a retry that is not in the trail", retry_lost, "responses were replays"),
    ("a lost update", lost_update, "by one"),
    (
        "an answer that shows another record",
        wrong_answer,
        "does not show the record",
    ),
    ("another actor in the trail", wrong_actor, "wrong actor"),
    ("a request that is carried out twice", approved_twice, "went through"),
    ("a request that takes effect unapproved", unapproved, "left its mark"),
    (
        "a request that joins another person's request",
        joined_another,
        "not an identical pending request",
    ),
    (
        "a failed call that took effect",
        failed_applied,
        "refused or failed, but in the trail",
    ),
    ("a mass drain beyond its bound", beyond_bound, "at once, not"),
    ("a mass drain that never ended", endless, "has not ended"),
    (
        "a refusal that is not in the trail",
        refusal_lost,
        "refusals are not in the trail",
    ),
    (
        "a refusal that is in the trail twice",
        refusal_doubled,
        "is in the trail 3 times",
    ),
    (
        "a watcher that missed a revision",
        watcher_missed,
        "the first that differs",
    ),
    (
        "a watcher that received a duplicate",
        watcher_doubled,
        "the first that differs",
    ),
    (
        "a watcher that received events out of order",
        watcher_swapped,
        "the first that differs",
    ),
    (
        "a watcher that received wrong content",
        watcher_torn,
        "the first that differs",
    ),
    (
        "a record that is not what history ends with",
        left_behind,
        "history ends with",
    ),
];

/// Returns the index of the first audit record with this outcome whose journal entry matches `wanted`.
fn find(recording: &Recording, wanted: impl Fn(&CallOutcome) -> bool, outcome: Outcome) -> Option<usize> {
    let numbers: std::collections::BTreeSet<u64> = recording
        .evidence
        .journal
        .iter()
        .filter(|entry| wanted(&entry.outcome) && entry.mark.as_ref().is_none_or(|mark| mark.starts_with("label/")))
        .map(|entry| entry.number)
        .collect();
    recording.trail.iter().position(|record| {
        record.outcome() == outcome
            && journal::parse_ticket(&record.ticket).is_some_and(|number| numbers.contains(&number))
    })
}

fn done(end: &CallOutcome) -> bool {
    matches!(end, CallOutcome::Done { .. })
}

fn labelled(recording: &Recording) -> Option<usize> {
    recording.trail.iter().position(|record| {
        let label = record
            .changes
            .iter()
            .any(|change| match (&change.before, &change.after) {
                (Some(before), Some(after)) => match (&before.record, &after.record) {
                    (Some(Record::Peer(before)), Some(Record::Peer(after))) => before.labels != after.labels,
                    _ => false,
                },
                _ => false,
            });
        label && journal::parse_ticket(&record.ticket).is_some()
    })
}

fn lost(recording: &mut Recording) -> Option<()> {
    let at = find(recording, done, Outcome::Applied)?;
    recording.trail.remove(at);
    Some(())
}

fn doubled(recording: &mut Recording) -> Option<()> {
    let at = labelled(recording)?;
    let twin = recording.trail[at].clone();
    recording.trail.push(twin);
    Some(())
}

fn doubled_unsigned(recording: &mut Recording) -> Option<()> {
    let at = labelled(recording)?;
    let mut twin = recording.trail[at].clone();
    twin.ticket.clear();
    recording.trail.push(twin);
    Some(())
}

fn rejected_applied(recording: &mut Recording) -> Option<()> {
    let at = find(
        recording,
        |end| matches!(end, CallOutcome::Rejected { .. }),
        Outcome::Rejected,
    )?;
    recording.trail[at].set_outcome(Outcome::Applied);
    Some(())
}

fn rejection_lost(recording: &mut Recording) -> Option<()> {
    let at = find(
        recording,
        |end| matches!(end, CallOutcome::Rejected { .. }),
        Outcome::Rejected,
    )?;
    recording.trail.remove(at);
    Some(())
}

fn retry_lost(recording: &mut Recording) -> Option<()> {
    let at = find(
        recording,
        |end| matches!(end, CallOutcome::Done { replayed: true, .. }),
        Outcome::Replayed,
    )?;
    recording.trail.remove(at);
    Some(())
}

fn lost_update(recording: &mut Recording) -> Option<()> {
    let at = labelled(recording)?;
    for change in &mut recording.trail[at].changes {
        if let Some(Record::Peer(peer)) = change.after.as_mut().and_then(|after| after.record.as_mut()) {
            peer.labels.insert("count".to_owned(), "0".to_owned());
        }
    }
    Some(())
}

fn wrong_answer(recording: &mut Recording) -> Option<()> {
    let ends = recording.evidence.journal.iter_mut().map(|entry| &mut entry.outcome);
    let end = ends.into_iter().find(|end| done(end))?;
    let CallOutcome::Done { record, .. } = end else {
        return None;
    };
    record.2 ^= 1;
    Some(())
}

fn wrong_actor(recording: &mut Recording) -> Option<()> {
    let at = find(recording, done, Outcome::Applied)?;
    recording.trail[at].actor = "another".to_owned();
    Some(())
}

/// Returns the index of the first record that applied an approved request.
fn approved(recording: &Recording) -> Option<usize> {
    recording.trail.iter().position(|record| {
        record.changes.iter().any(|change| {
            let after = change.after.as_ref().and_then(|after| after.record.as_ref());
            matches!(after, Some(Record::Approval(one)) if one.status() == approval::Status::Approved)
        })
    })
}

fn approved_twice(recording: &mut Recording) -> Option<()> {
    let at = approved(recording)?;
    let twin = recording.trail[at].clone();
    recording.trail.push(twin);
    Some(())
}

fn unapproved(recording: &mut Recording) -> Option<()> {
    let at = approved(recording)?;
    let changes = &mut recording.trail[at].changes;
    let before = changes.len();
    changes.retain(|change| change.kind != "approval");
    (changes.len() < before).then_some(())
}

fn joined_another(recording: &mut Recording) -> Option<()> {
    let mut records = recording.trail.iter_mut();
    let joined = records.find(|record| {
        record.outcome() == Outcome::Staged
            && record
                .changes
                .iter()
                .any(|change| change.before.is_some() && change.after.is_some())
    })?;
    joined.actor = "another".to_owned();
    Some(())
}

fn failed_applied(recording: &mut Recording) -> Option<()> {
    let journal = &mut recording.evidence.journal;
    let number = journal.iter().find(|entry| done(&entry.outcome))?.number;
    for entry in journal.iter_mut().filter(|entry| entry.number == number) {
        entry.outcome = failed();
    }
    Some(())
}

/// Returns the operations in the trail's changes.
fn parts(recording: &mut Recording) -> impl Iterator<Item = &mut Operation> {
    let changes = recording.trail.iter_mut().flat_map(|record| &mut record.changes);
    changes.filter_map(|change| match change.after.as_mut()?.record.as_mut()? {
        Record::Operation(operation) => Some(operation),
        _ => None,
    })
}

fn beyond_bound(recording: &mut Recording) -> Option<()> {
    let mut found = None;
    for operation in parts(recording) {
        if operation.kind() == operation::Kind::DrainPeers && operation.at_once > 1 {
            operation.at_once = 1;
            found = Some(());
        }
    }
    found
}

fn endless(recording: &mut Recording) -> Option<()> {
    let mut found = None;
    for operation in parts(recording) {
        if operation.kind() == operation::Kind::DrainPeers && operation.state() == operation::State::Succeeded {
            operation.set_state(operation::State::Running);
            found = Some(());
        }
    }
    found
}

/// Returns the refusal records, after adjusting the recording as if no refusal had been lost with a killed node.
fn refusals(recording: &mut Recording) -> impl Iterator<Item = &mut AuditRecord> {
    recording.evidence.killed = false;
    // Refusals that were only counted leave the journal below, so their count must go too.
    for record in &mut recording.trail {
        if record.action == "audit.refusals"
            && let Some(at) = record.detail.find("; and ")
        {
            record.detail.truncate(at);
        }
    }
    // A call with an unknown outcome may have any number of refusals, which would hide a planted one.
    for entry in &mut recording.evidence.journal {
        if &*entry.actor == "reader" && matches!(entry.outcome, CallOutcome::Unknown { .. }) {
            entry.outcome = CallOutcome::Refused;
        }
    }
    let noted = book(&recording.trail).refusals;
    recording.evidence.journal.retain(|entry| {
        let line = format!("{} {} {}", entry.actor, entry.action, entry.target);
        entry.outcome != CallOutcome::Refused || noted.contains_key(&line)
    });
    let records = recording.trail.iter_mut();
    records.filter(|record| record.action == "audit.refusals" && record.detail.contains("scope_missing"))
}

fn refusal_lost(recording: &mut Recording) -> Option<()> {
    // A batch may be recorded twice, so remove the line everywhere.
    let records: Vec<_> = refusals(recording).collect();
    let line = records.first()?.detail.split("; ").next()?.to_owned();
    for record in records {
        record.detail = record.detail.replace(&line, "");
    }
    Some(())
}

fn refusal_doubled(recording: &mut Recording) -> Option<()> {
    let noted = book(&recording.trail).refusals;
    // A retry is refused too, so up to two records are legitimate, but never three.
    let below_three = |line: &str| {
        let times = *noted.get(line.trim_end_matches(": scope_missing"))?;
        (times < 3).then(|| (line.to_owned(), times))
    };
    let (record, (line, times)) = refusals(recording).find_map(|record| {
        let found = record.detail.split("; ").find_map(below_three)?;
        Some((record, found))
    })?;
    for _ in times..3 {
        record.detail.push_str("; ");
        record.detail.push_str(&line);
    }
    Some(())
}

fn received(recording: &mut Recording) -> Option<&mut Vec<(u64, u64)>> {
    let watched = recording
        .evidence
        .watched
        .iter_mut()
        .find(|watched| watched.received.len() > 10)?;
    Some(&mut watched.received)
}

fn watcher_missed(recording: &mut Recording) -> Option<()> {
    received(recording)?.remove(5);
    Some(())
}

fn watcher_doubled(recording: &mut Recording) -> Option<()> {
    let received = received(recording)?;
    received.insert(5, received[5]);
    Some(())
}

fn watcher_swapped(recording: &mut Recording) -> Option<()> {
    received(recording)?.swap(5, 6);
    Some(())
}

fn watcher_torn(recording: &mut Recording) -> Option<()> {
    received(recording)?[5].1 ^= 1;
    Some(())
}

fn left_behind(recording: &mut Recording) -> Option<()> {
    let list = recording
        .evidence
        .final_lists
        .iter_mut()
        .find(|list| list.kind == "peer")?;
    list.records.values_mut().next()?.0 += 1;
    Some(())
}
