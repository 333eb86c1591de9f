//! Checks that the operators' responses, the audit trail and the watchers' events agree.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use proto::v1::{approval::Status, audit_record::Outcome};

use super::{
    journal::{CallOutcome, Entry},
    trail_index::{Row, TrailIndex},
    watchers::{WatchLog, WatchSubject},
};

/// The evidence from a finished run.
#[derive(Clone)]
pub struct Evidence {
    /// The operators' requests and responses.
    pub journal: Vec<Entry>,
    /// The audit trail.
    pub audit: TrailIndex,
    /// The events that each watcher received.
    pub watched: Vec<WatchLog>,
    /// The records that remain at the end, by kind.
    pub final_lists: Vec<FinalList>,
    /// True if a node was killed. A refusal may then be recorded twice, or only in that node's file.
    pub killed: bool,
}

/// The records of one kind, as a list shows them.
#[derive(Debug, Clone)]
pub struct FinalList {
    /// The kind.
    pub kind: &'static str,
    /// The revision that the list shows.
    pub revision: u64,
    /// By id: version and ETag.
    pub records: BTreeMap<String, (u64, String)>,
}

impl FinalList {
    /// Returns an empty list.
    pub fn new(kind: &'static str) -> Self {
        Self {
            kind,
            revision: 0,
            records: BTreeMap::new(),
        }
    }
}

/// Returns one message for each violation.
pub fn check(evidence: &Evidence) -> Vec<String> {
    let mut violations = evidence.audit.violations.clone();
    let by_number = by_number(&evidence.journal);
    for (number, entries) in &by_number {
        let none = Vec::new();
        let rows = evidence.audit.rows.get(number).unwrap_or(&none);
        violations.extend(check_request(*number, entries, rows, &evidence.audit));
    }
    for (number, rows) in &evidence.audit.rows {
        if !by_number.contains_key(number) {
            violations.push(format!(
                "W-{number} is in the trail {} times, but no operator requested it",
                rows.len()
            ));
        }
    }
    violations.extend(check_marks(&by_number, &evidence.audit));
    violations.extend(check_approvals(&evidence.audit));
    violations.extend(check_refusals(evidence));
    violations.extend(evidence.audit.drains.check_final());
    violations.extend(
        evidence
            .final_lists
            .iter()
            .flat_map(|list| check_final_list(list, &evidence.audit)),
    );
    for watched in &evidence.watched {
        violations.extend(check_watcher(watched, &evidence.audit));
    }
    violations
}

fn by_number(journal: &[Entry]) -> BTreeMap<u64, Vec<&Entry>> {
    let mut by_number: BTreeMap<u64, Vec<&Entry>> = BTreeMap::new();
    for entry in journal {
        by_number.entry(entry.number).or_default().push(entry);
    }
    by_number
}

/// Returns the call that says most about the fate of a logical request. One call may fail while its twin succeeds.
fn most_conclusive<'e>(entries: &[&'e Entry]) -> Option<&'e Entry> {
    entries.iter().copied().max_by_key(|entry| match entry.outcome {
        CallOutcome::Refused | CallOutcome::Failed { .. } => 0,
        CallOutcome::Unknown { .. } => 1,
        CallOutcome::Done { .. } | CallOutcome::Staged { .. } | CallOutcome::Rejected { .. } => 2,
    })
}

/// Compares all calls of one logical request with its audit records.
fn check_request(number: u64, entries: &[&Entry], rows: &[Row], audit: &TrailIndex) -> Vec<String> {
    let mut violations = Vec::new();
    let mut report = |problem: String| violations.push(format!("W-{number}: {problem}; {}", describe(entries, rows)));
    let retried = rows.iter().filter(|row| row.outcome == Outcome::Replayed).count();
    let originals: Vec<_> = rows.iter().filter(|row| row.outcome != Outcome::Replayed).collect();
    // A rejection for a reused key is not stored under that key, so each retry is rejected anew.
    let only_key_reuse = originals.iter().all(|row| row.code == "idempotency_key_reused");
    if originals.len() > 1 && !only_key_reuse {
        report("applied more than once".to_owned());
    }
    let original = originals.first();
    let outcome = most_conclusive(entries).map(|entry| &entry.outcome);
    if original.is_some() && matches!(outcome, Some(CallOutcome::Refused | CallOutcome::Failed { .. })) {
        report("refused or failed, but in the trail".to_owned());
    }
    let mut replays = 0;
    let mut requests = Some(0);
    for entry in entries {
        let wrong = match (&entry.outcome, original) {
            (CallOutcome::Done { .. } | CallOutcome::Staged { .. } | CallOutcome::Rejected { .. }, None) => {
                Some("no audit record of it")
            }
            (CallOutcome::Done { .. }, Some(row)) if row.outcome != Outcome::Applied => {
                Some("acknowledged, but not applied in the trail")
            }
            (CallOutcome::Done { revision, .. }, Some(row)) if *revision != row.revision => {
                Some("the trail has it at another revision")
            }
            (CallOutcome::Staged { approval, .. }, Some(row))
                if row.outcome != Outcome::Staged || row.approval != *approval =>
            {
                Some("staged, but the trail disagrees")
            }
            (CallOutcome::Rejected { code, .. }, Some(row))
                if row.outcome != Outcome::Rejected || row.code != *code =>
            {
                Some("rejected, but the trail disagrees")
            }
            _ => None,
        };
        if let Some(wrong) = wrong {
            report(wrong.to_owned());
        }
        if let Some(row) = original
            && (row.actor != *entry.actor || row.action != entry.action || row.target != entry.target)
        {
            report("wrong actor, action or target".to_owned());
        }
        if let (CallOutcome::Done { record, .. }, Some(row)) = (&entry.outcome, original)
            && !is_version(audit, record, row.revision)
        {
            report("the response does not show the record at that revision".to_owned());
        }
        let (replayed, attempts) = match &entry.outcome {
            CallOutcome::Done { replayed, attempts, .. } => (*replayed, Some(*attempts as usize)),
            CallOutcome::Staged { replayed, .. } | CallOutcome::Rejected { replayed, .. } => (*replayed, None),
            CallOutcome::Refused | CallOutcome::Failed { .. } | CallOutcome::Unknown { .. } => (false, None),
        };
        replays += usize::from(replayed);
        requests = requests.zip(attempts).map(|(sum, attempts)| sum + attempts);
    }
    if retried < replays {
        report(format!(
            "{replays} responses were replays, and the trail has {retried} retries"
        ));
    }
    if requests.is_some_and(|requests| rows.len() > requests) {
        report(format!(
            "{requests:?} requests, and the trail has {} records",
            rows.len()
        ));
    }
    violations
}

fn describe(entries: &[&Entry], rows: &[Row]) -> String {
    let mut text = String::new();
    for entry in entries {
        let _ = write!(
            text,
            "{} {} {}: {:?}; ",
            entry.actor, entry.action, entry.target, entry.outcome
        );
    }
    for row in rows {
        let (revision, action, outcome, code) = (row.revision, &row.action, row.outcome, &row.code);
        let _ = write!(text, "trail {revision} {action} {outcome:?} {code}; ");
    }
    text
}

/// Returns true if a record had this content right after a revision.
fn is_version(audit: &TrailIndex, (kind, id, content): &(&'static str, String, u64), revision: u64) -> bool {
    let Some(versions) = audit.versions.get(&((*kind).to_owned(), id.clone())) else {
        return false;
    };
    let end = versions.partition_point(|version| version.revision <= revision);
    let at = end.checked_sub(1).and_then(|at| versions.get(at));
    // The response to a removal has the record's last version.
    let before = end.checked_sub(2).and_then(|at| versions.get(at));
    match at {
        Some(version) if version.content.is_none() => before.is_some_and(|before| before.content == Some(*content)),
        Some(version) => version.content == Some(*content),
        None => false,
    }
}

/// Checks that every acknowledged change left its mark once, at its revision, and that failed changes left none.
fn check_marks(by_number: &BTreeMap<u64, Vec<&Entry>>, audit: &TrailIndex) -> Vec<String> {
    let mut violations = Vec::new();
    let mut known = BTreeSet::new();
    let mut counted: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for entry in by_number.values().filter_map(|entries| most_conclusive(entries)) {
        let Some(mark) = &entry.mark else { continue };
        known.insert(mark);
        let none = Vec::new();
        let found = audit.marks.get(mark).unwrap_or(&none);
        let wrong = match &entry.outcome {
            CallOutcome::Done { revision, .. } => found != &[*revision],
            // A drain's mark is its ticket, and the operation gets the ticket of the last repetition.
            CallOutcome::Staged { .. } if audit.joined.contains(&entry.number) => !found.is_empty(),
            CallOutcome::Staged { approval, .. } => *found != applied_at(audit, approval),
            CallOutcome::Rejected { .. } | CallOutcome::Refused | CallOutcome::Failed { .. } => !found.is_empty(),
            CallOutcome::Unknown { .. } => found.len() > 1,
        };
        if wrong {
            let (number, end) = (entry.number, &entry.outcome);
            violations.push(format!(
                "W-{number} ({end:?}) left its mark {mark} at revisions {found:?}"
            ));
        }
        if mark.starts_with("label/") {
            let count = counted.entry(&entry.target).or_default();
            count.0 += u64::from(matches!(entry.outcome, CallOutcome::Done { .. }));
            count.1 += u64::from(matches!(entry.outcome, CallOutcome::Unknown { .. }));
        }
    }
    for (mark, found) in &audit.marks {
        if !known.contains(mark) {
            violations.push(format!(
                "no operator requested {mark}, which appeared at revisions {found:?}"
            ));
        }
    }
    for (target, (done, unknown)) in counted {
        let id = target.strip_prefix("peer/").unwrap_or(target);
        let count = audit.counts.get(id).copied().unwrap_or(0);
        if count < done || count > done + unknown {
            violations.push(format!(
                "{target} had {done} acknowledged increments, but the trail has {count}"
            ));
        }
    }
    violations
}

/// Returns the revisions that applied an approved request.
fn applied_at(audit: &TrailIndex, approval: &str) -> Vec<u64> {
    let states = audit.approvals.get(approval).into_iter().flatten();
    let approved = states.filter(|(_, status)| *status == Status::Approved);
    approved.map(|(revision, _)| *revision).collect()
}

/// Checks that each approval request starts as pending, and ends at most once.
fn check_approvals(audit: &TrailIndex) -> Vec<String> {
    let mut violations = Vec::new();
    for (id, states) in &audit.approvals {
        let ends = states
            .iter()
            .skip_while(|(_, status)| *status == Status::PendingApproval)
            .count();
        if ends > 1
            || states
                .first()
                .is_none_or(|(_, status)| *status != Status::PendingApproval)
        {
            violations.push(format!("the request {id} went through {states:?}"));
        }
    }
    violations
}

/// Checks that each refusal is recorded exactly once.
pub(super) fn check_refusals(evidence: &Evidence) -> Vec<String> {
    let mut violations = Vec::new();
    let mut expected: BTreeMap<String, u32> = BTreeMap::new();
    // If an attempt has an unknown outcome, the trail may have any number of its refusals.
    let mut uncertain = BTreeSet::new();
    for entry in &evidence.journal {
        let times = match &entry.outcome {
            CallOutcome::Refused => 1,
            CallOutcome::Unknown { .. } => 0,
            CallOutcome::Done { .. }
            | CallOutcome::Staged { .. }
            | CallOutcome::Rejected { .. }
            | CallOutcome::Failed { .. } => continue,
        };
        let line = format!("{} {} {}", entry.actor, entry.action, entry.target);
        if times == 0 {
            uncertain.insert(line.clone());
        }
        *expected.entry(line).or_default() += times;
    }
    let mut missing = 0;
    for (line, times) in &expected {
        let recorded = evidence.audit.refusals.get(line).copied().unwrap_or(0);
        missing += u64::from(times.saturating_sub(recorded));
        if recorded > *times && !evidence.killed && !uncertain.contains(line) {
            violations.push(format!("the refusal `{line}` is in the trail {recorded} times"));
        }
    }
    for line in evidence
        .audit
        .refusals
        .keys()
        .filter(|line| !expected.contains_key(*line))
    {
        violations.push(format!(
            "the refusal `{line}` is in the trail, but no operator received it"
        ));
    }
    // The excess of a burst is only counted. Refusals that a killed node had not committed are only in its file.
    if missing > evidence.audit.suppressed && !evidence.killed {
        violations.push(format!(
            "{missing} refusals are not in the trail, which counts only {} as suppressed",
            evidence.audit.suppressed
        ));
    }
    violations
}

/// Checks that a list has the records that history has at the list's revision.
fn check_final_list(list: &FinalList, audit: &TrailIndex) -> Vec<String> {
    let mut violations = Vec::new();
    let mut seen = 0;
    for ((_, id), versions) in audit.versions.iter().filter(|((kind, _), _)| kind == list.kind) {
        let end = versions.partition_point(|version| version.revision <= list.revision);
        let last = end.checked_sub(1).and_then(|at| versions.get(at));
        let expected = last.filter(|last| last.content.is_some());
        let expected = expected.map(|last| (last.version, last.etag.clone()));
        let listed = list.records.get(id);
        seen += usize::from(listed.is_some());
        if expected.as_ref() != listed {
            let kind = list.kind;
            violations.push(format!("{kind}/{id} is {listed:?}, and history ends with {expected:?}"));
        }
    }
    if seen != list.records.len() {
        let (kind, unknown) = (list.kind, list.records.len() - seen);
        violations.push(format!("{unknown} records of the kind {kind} have no history"));
    }
    violations
}

/// Checks that a watcher received every revision after its start, in order and exactly once.
fn check_watcher(watched: &WatchLog, audit: &TrailIndex) -> Option<String> {
    let history = match watched.subject {
        WatchSubject::Records => &audit.units,
        WatchSubject::Trail => &audit.trail,
    };
    let begin = history.partition_point(|(revision, _)| *revision <= watched.from);
    let end = history.partition_point(|(revision, _)| *revision <= watched.to);
    let expected = history.get(begin..end.max(begin)).unwrap_or_default();
    if expected == watched.received {
        return None;
    }
    let at = expected
        .iter()
        .zip(&watched.received)
        .take_while(|(one, other)| one == other)
        .count();
    let (wanted, actual) = (expected.get(at), watched.received.get(at));
    let (name, from, to) = (&watched.name, watched.from, watched.to);
    Some(format!(
        "{name}, from {from} to {to}: {} revisions were received and {} happened; the first that differs is {actual:?}, not {wanted:?}",
        watched.received.len(),
        expected.len()
    ))
}
