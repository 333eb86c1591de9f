//! Checks the watchers' sessions against the audit trail, and names the events that show a violation.
//!
//! The harness's [`History`] compares the events. This module adds the rules for refused tokens, and the coverage.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use harness::api::history::{History, Mismatch, WatchEvent};
use proto::v1::{AuditRecord, watch_message::change::Type};

use super::{filter::Filter, watcher::Session};
use crate::record::{Record, Span, Violation};

/// The audit trail at the end of a run.
#[derive(Default)]
pub(super) struct Trail {
    pub(super) history: History,
    /// The revisions after which a new timeline begins.
    forks: BTreeSet<u64>,
    timeline: String,
}

impl Trail {
    /// Appends the next record.
    pub(super) fn push(&mut self, record: &AuditRecord) {
        if record.timeline != self.timeline && !self.timeline.is_empty() {
            self.forks.insert(self.history.head());
        }
        self.timeline.clone_from(&record.timeline);
        self.history.push(record);
    }
}

/// All sessions of one watcher, in order.
pub(super) struct WatcherLog {
    pub(super) name: String,
    pub(super) filter: Filter,
    pub(super) sessions: Vec<Session>,
}

/// Adds the watchers' violations and the unmet coverage to the record. Each of `nodes` must have served a watch.
pub(super) fn check(trail: &Trail, watchers: &[WatcherLog], nodes: &[u64], record: &mut Record) {
    for watcher in watchers {
        let history = trail.history.filtered(|record| watcher.filter.selects(record));
        let mut sessions = watcher.sessions.iter();
        let violation = sessions.find_map(|session| check_session(&history, &trail.forks, &watcher.name, session));
        record.violations.extend(violation);
    }
    let sessions = || watchers.iter().flat_map(|watcher| &watcher.sessions);
    let count = |counts: fn(&WatchEvent) -> bool| {
        let events = sessions().flat_map(|session| &session.events.told);
        events.filter(|event| counts(event)).count()
    };
    let snapshots = count(|event| matches!(event, WatchEvent::Snapshot(..)));
    let counts = [
        (count(|event| matches!(event, WatchEvent::Unit(_))), "revisions"),
        (
            count(|event| matches!(event, WatchEvent::Unit(unit) if unit.changes.len() > 1)),
            "revisions of several records",
        ),
        (count(leaves_filter), "exits from a filter"),
        (count(|event| matches!(event, WatchEvent::Progress(_))), "bookmarks"),
        (snapshots, "snapshots"),
        (
            count(|event| matches!(event, WatchEvent::Begun(_))).saturating_sub(snapshots),
            "resumed streams",
        ),
    ];
    let absent = counts.iter().filter(|(count, _)| *count == 0);
    record
        .missing
        .extend(absent.map(|(_, what)| format!("watches: there were no {what}")));
    let arrivals = sessions().flat_map(|session| &session.arrivals);
    let serving: BTreeSet<&str> = arrivals.map(|arrival| &*arrival.node).collect();
    let idle = nodes.iter().filter(|node| !serving.contains(node.to_string().as_str()));
    record
        .missing
        .extend(idle.map(|node| format!("watches: node {node} served none")));
    record.checked.push(format!(
        "watches: {} watchers against the audit trail, with {}; {} tokens refused",
        watchers.len(),
        counts.map(|(count, what)| format!("{count} {what}")).join(", "),
        sessions().filter(|session| session.refusal.is_some()).count(),
    ));
}

/// Returns true if a record stops matching the filter, although it still exists.
fn leaves_filter(event: &WatchEvent) -> bool {
    let WatchEvent::Unit(unit) = event else { return false };
    let mut changes = unit.changes.iter();
    changes.any(|change| change.form == Type::Removed && change.after.is_some())
}

/// Returns the first violation of a session.
///
/// No run compacts the history, so the only valid refusal is `diverged`, for a position that a fork cut off. The
/// events after that fork are not in the trail, and are not checked.
fn check_session(history: &History, forks: &BTreeSet<u64>, name: &str, session: &Session) -> Option<Violation> {
    let (events, reached) = (&session.events.told, session.reached());
    let upto = match &session.refusal {
        None => history.head(),
        Some((refusal, _))
            if refusal.code == "diverged" && forks.contains(&refusal.revision) && refusal.revision < reached =>
        {
            // The whole session may lie on the abandoned timeline.
            if matches!(events.first(), Some(WatchEvent::Begun(first)) if *first > refusal.revision) {
                return None;
            }
            refusal.revision
        }
        Some((refusal, at_us)) => {
            let problem = format!("{name} cannot resume after revision {reached}: {}", refusal.code);
            let last = events.len().checked_sub(1).and_then(|last| step(name, session, last));
            let refused = instant(
                name,
                *at_us,
                format!("refused with {}", refusal.code),
                refusal.detail.clone(),
            );
            return Some(Violation {
                history: last.into_iter().chain([refused]).collect(),
                ..Violation::new("watches are resumable", problem)
            });
        }
    };
    let mismatch = history.check(events, upto).err()?;
    Some(Violation {
        history: smallest_history(name, session, &mismatch),
        ..Violation::new(
            &format!("watches are {}", mismatch.guarantee),
            format!("{name}: {}", mismatch.problem),
        )
    })
}

/// Returns the event that shows a mismatch, the one before it, and the missed revision.
fn smallest_history(name: &str, session: &Session, mismatch: &Mismatch) -> Vec<Span> {
    let before = mismatch
        .event
        .checked_sub(1)
        .and_then(|before| step(name, session, before));
    let (mut due, mut late) = (None, None);
    if let Some(missed) = mismatch.missed {
        let is_missed = |event: &WatchEvent| matches!(event, WatchEvent::Unit(unit) if unit.revision == missed);
        late = session
            .events
            .told
            .iter()
            .position(is_missed)
            .and_then(|late| step(name, session, late));
        let at_us = before.as_ref().map_or(0, |before| before.until_us);
        due = Some(instant(
            "audit trail",
            at_us,
            format!("revision {missed} is next"),
            String::new(),
        ));
    }
    [before, due, step(name, session, mismatch.event), late]
        .into_iter()
        .flatten()
        .collect()
}

fn step(name: &str, session: &Session, event: usize) -> Option<Span> {
    let label = match session.events.told.get(event)? {
        WatchEvent::Begun(revision) => format!("begins after {revision}"),
        WatchEvent::Snapshot(revision, records) => format!("snapshot of {revision}, with {} records", records.len()),
        WatchEvent::Unit(unit) => format!("revision {}, with {} changes", unit.revision, unit.changes.len()),
        WatchEvent::Progress(revision) => format!("progress to {revision}"),
        WatchEvent::Refused(code) => format!("refused with {code}"),
    };
    let arrival = session.arrivals.get(event)?;
    Some(instant(
        name,
        arrival.at_us,
        label,
        format!("from node {}", arrival.node),
    ))
}

fn instant(lane: &str, at_us: u64, label: String, detail: String) -> Span {
    Span {
        lane: lane.to_owned(),
        from_us: at_us,
        until_us: at_us,
        label,
        detail,
    }
}
