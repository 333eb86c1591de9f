//! Checks that the operators' responses, the audit trail and the watchers' events agree.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use proto::v1::{approval::Status, audit_record::Outcome};

use super::{
    book::{Row, TrailIndex},
    journal::{End, Entry},
    watchers::{WatchLog, WatchSubject},
};

/// The evidence from a finished run.
#[derive(Clone)]
pub struct Evidence {
    /// The operators' requests and responses.
    pub journal: Vec<Entry>,
    /// The audit trail.
    pub book: TrailIndex,
    /// The events that each watcher received.
    pub watched: Vec<WatchLog>,
    /// The records that remain at the end, by kind.
    pub left: Vec<FinalList>,
    /// True if a node was killed. A refusal may then be recorded twice, or only in the dead node's file.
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
    let mut complaints = evidence.book.complaints.clone();
    let by_number = by_number(&evidence.journal);
    for (number, entries) in &by_number {
        let none = Vec::new();
        let rows = evidence.book.rows.get(number).unwrap_or(&none);
        complaints.extend(check_request(*number, entries, rows, &evidence.book));
    }
    for (number, rows) in &evidence.book.rows {
        if !by_number.contains_key(number) {
            complaints.push(format!(
                "W-{number} is in the trail {} times, but no operator requested it",
                rows.len()
            ));
        }
    }
    complaints.extend(marks(&evidence.journal, &evidence.book));
    complaints.extend(approvals(&evidence.book));
    complaints.extend(refusals(evidence));
    complaints.extend(evidence.book.drains.at_the_end());
    complaints.extend(evidence.left.iter().flat_map(|list| left(list, &evidence.book)));
    for watched in &evidence.watched {
        complaints.extend(watcher(watched, &evidence.book));
    }
    complaints
}

fn by_number(journal: &[Entry]) -> BTreeMap<u64, Vec<&Entry>> {
    let mut by_number: BTreeMap<u64, Vec<&Entry>> = BTreeMap::new();
    for entry in journal {
        by_number.entry(entry.number).or_default().push(entry);
    }
    by_number
}

/// Compares all calls of one logical request with its audit records.
fn check_request(number: u64, entries: &[&Entry], rows: &[Row], book: &TrailIndex) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut complain = |what: String| complaints.push(format!("W-{number}: {what}; {}", describe(entries, rows)));
    let retried = rows.iter().filter(|row| row.outcome == Outcome::Replayed).count();
    let originals: Vec<_> = rows.iter().filter(|row| row.outcome != Outcome::Replayed).collect();
    // A rejection for a reused key is not stored under that key, so each retry is rejected anew.
    let only_key_reuse = originals.iter().all(|row| row.code == "idempotency_key_reused");
    if originals.len() > 1 && !only_key_reuse {
        complain("applied more than once".to_owned());
    }
    let original = originals.first();
    let mut replays = 0;
    let mut requests = Some(0);
    for entry in entries {
        let wrong = match (&entry.end, original) {
            (End::Done { .. } | End::Staged { .. } | End::Rejected { .. }, None) => Some("no audit record of it"),
            (End::Done { .. }, Some(row)) if row.outcome != Outcome::Applied => {
                Some("acknowledged, but not applied in the trail")
            }
            (End::Done { revision, .. }, Some(row)) if *revision != row.revision => Some("at another revision"),
            (End::Staged { approval, .. }, Some(row))
                if row.outcome != Outcome::Staged || row.approval != *approval =>
            {
                Some("staged, but the trail disagrees")
            }
            (End::Rejected { code, .. }, Some(row)) if row.outcome != Outcome::Rejected || row.code != *code => {
                Some("rejected, but the trail disagrees")
            }
            (End::Refused | End::Failed { .. }, Some(_)) => Some("refused or failed, but in the trail"),
            _ => None,
        };
        if let Some(wrong) = wrong {
            complain(wrong.to_owned());
        }
        if let Some(row) = original
            && (row.actor != *entry.actor || row.action != entry.action || row.target != entry.target)
        {
            complain("wrong actor, action or target".to_owned());
        }
        if let (End::Done { record, .. }, Some(row)) = (&entry.end, original)
            && !is_version(book, record, row.revision)
        {
            complain("the response does not show the record at that revision".to_owned());
        }
        let (replayed, attempts) = match &entry.end {
            End::Done { replayed, attempts, .. } => (*replayed, Some(*attempts as usize)),
            End::Staged { replayed, .. } | End::Rejected { replayed, .. } => (*replayed, None),
            End::Refused | End::Failed { .. } | End::Unknown { .. } => (false, None),
        };
        replays += usize::from(replayed);
        requests = requests.zip(attempts).map(|(sum, attempts)| sum + attempts);
    }
    if retried < replays {
        complain(format!(
            "{replays} responses were replays, and the trail has {retried} retries"
        ));
    }
    if requests.is_some_and(|requests| rows.len() > requests) {
        complain(format!(
            "{requests:?} requests, and the trail has {} records",
            rows.len()
        ));
    }
    complaints
}

fn describe(entries: &[&Entry], rows: &[Row]) -> String {
    let mut text = String::new();
    for entry in entries {
        let _ = write!(
            text,
            "{} {} {}: {:?}; ",
            entry.actor, entry.action, entry.target, entry.end
        );
    }
    for row in rows {
        let (revision, action, outcome, code) = (row.revision, &row.action, row.outcome, &row.code);
        let _ = write!(text, "trail {revision} {action} {outcome:?} {code}; ");
    }
    text
}

/// Returns true if a record had this content right after a revision.
fn is_version(book: &TrailIndex, (kind, id, content): &(&'static str, String, u64), revision: u64) -> bool {
    let Some(versions) = book.versions.get(&((*kind).to_owned(), id.clone())) else {
        return false;
    };
    let behind = versions.partition_point(|version| version.revision <= revision);
    let at = behind.checked_sub(1).and_then(|at| versions.get(at));
    // The response to a removal has the record's last version.
    let before = behind.checked_sub(2).and_then(|at| versions.get(at));
    match at {
        Some(version) if version.content.is_none() => before.is_some_and(|before| before.content == Some(*content)),
        Some(version) => version.content == Some(*content),
        None => false,
    }
}

/// Checks that every acknowledged change left its mark once, at its revision, and that failed changes left none.
fn marks(journal: &[Entry], book: &TrailIndex) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut known = BTreeSet::new();
    let mut counted: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for entry in journal {
        let Some(mark) = &entry.mark else { continue };
        let first = known.insert(mark);
        let none = Vec::new();
        let found = book.marks.get(mark).unwrap_or(&none);
        let wrong = match &entry.end {
            End::Done { revision, .. } => found != &[*revision],
            End::Staged { approval, .. } => *found != applied_at(book, approval),
            End::Rejected { .. } | End::Refused | End::Failed { .. } => !found.is_empty(),
            End::Unknown { .. } => found.len() > 1,
        };
        if wrong {
            let (number, end) = (entry.number, &entry.end);
            complaints.push(format!(
                "W-{number} ({end:?}) left its mark {mark} at revisions {found:?}"
            ));
        }
        if mark.starts_with("label/") && first {
            let count = counted.entry(&entry.target).or_default();
            count.0 += u64::from(matches!(entry.end, End::Done { .. }));
            count.1 += u64::from(matches!(entry.end, End::Unknown { .. }));
        }
    }
    for (mark, found) in &book.marks {
        if !known.contains(mark) {
            complaints.push(format!(
                "no operator requested {mark}, which appeared at revisions {found:?}"
            ));
        }
    }
    for (target, (done, unknown)) in counted {
        let id = target.strip_prefix("peer/").unwrap_or(target);
        let count = book.counts.get(id).copied().unwrap_or(0);
        if count < done || count > done + unknown {
            complaints.push(format!(
                "{target} was counted up {done} times, and the trail has {count}"
            ));
        }
    }
    complaints
}

/// Returns the revisions that applied an approved request.
fn applied_at(book: &TrailIndex, approval: &str) -> Vec<u64> {
    let states = book.approvals.get(approval).into_iter().flatten();
    let approved = states.filter(|(_, status)| *status == Status::Approved);
    approved.map(|(revision, _)| *revision).collect()
}

/// Checks that each approval request starts as pending, and ends at most once.
fn approvals(book: &TrailIndex) -> Vec<String> {
    let mut complaints = Vec::new();
    for (id, states) in &book.approvals {
        let ends = states
            .iter()
            .skip_while(|(_, status)| *status == Status::PendingApproval)
            .count();
        if ends > 1
            || states
                .first()
                .is_none_or(|(_, status)| *status != Status::PendingApproval)
        {
            complaints.push(format!("the request {id} went through {states:?}"));
        }
    }
    complaints
}

/// Checks that each refusal is recorded exactly once.
fn refusals(evidence: &Evidence) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut made: BTreeMap<String, u32> = BTreeMap::new();
    for entry in &evidence.journal {
        // If an earlier attempt has an unknown outcome, the refusal may or may not be recorded.
        let times = match &entry.end {
            End::Refused => 1,
            End::Unknown { .. } => 0,
            End::Done { .. } | End::Staged { .. } | End::Rejected { .. } | End::Failed { .. } => continue,
        };
        let line = format!("{} {} {}", entry.actor, entry.action, entry.target);
        *made.entry(line).or_default() += times;
    }
    let mut missing = 0;
    for (line, times) in &made {
        let noted = evidence.book.refusals.get(line).copied().unwrap_or(0);
        missing += u64::from(times.saturating_sub(noted));
        if noted > *times && !evidence.killed {
            complaints.push(format!("the refusal `{line}` is in the trail {noted} times"));
        }
    }
    for line in evidence.book.refusals.keys().filter(|line| !made.contains_key(*line)) {
        complaints.push(format!(
            "the refusal `{line}` is in the trail, but no operator received it"
        ));
    }
    // The excess of a burst is only counted. Refusals that a killed node had not committed are only in its file.
    if missing > evidence.book.suppressed && !evidence.killed {
        complaints.push(format!(
            "{missing} refusals are not in the trail, which counts only {} as suppressed",
            evidence.book.suppressed
        ));
    }
    complaints
}

/// Checks that a list has the records that history has at the list's revision.
fn left(left: &FinalList, book: &TrailIndex) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut seen = 0;
    for ((_, id), versions) in book.versions.iter().filter(|((kind, _), _)| kind == left.kind) {
        let behind = versions.partition_point(|version| version.revision <= left.revision);
        let last = behind.checked_sub(1).and_then(|at| versions.get(at));
        let expected = last.filter(|last| last.content.is_some());
        let expected = expected.map(|last| (last.version, last.etag.clone()));
        let there = left.records.get(id);
        seen += usize::from(there.is_some());
        if expected.as_ref() != there {
            let kind = left.kind;
            complaints.push(format!("{kind}/{id} is {there:?}, and history ends with {expected:?}"));
        }
    }
    if seen != left.records.len() {
        let (kind, unknown) = (left.kind, left.records.len() - seen);
        complaints.push(format!("{unknown} records of the kind {kind} have no history"));
    }
    complaints
}

/// Checks that a watcher received every revision after its start, in order and exactly once.
fn watcher(watched: &WatchLog, book: &TrailIndex) -> Option<String> {
    let history = match watched.what {
        WatchSubject::Records => &book.units,
        WatchSubject::Trail => &book.trail,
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
    let (should, is) = (expected.get(at), watched.received.get(at));
    let (name, from, to) = (&watched.name, watched.from, watched.to);
    Some(format!(
        "{name}, from {from} to {to}: {} revisions were received and {} happened; the first that differs is {is:?}, not {should:?}",
        watched.received.len(),
        expected.len()
    ))
}
