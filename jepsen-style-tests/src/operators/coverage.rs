//! Coverage requirements. A run that lacks a kind of event proves nothing about it, and does not count.

use std::{collections::BTreeMap, time::Duration};

use super::{Evidence, Plan, journal};

/// Counts the events of a run by kind.
pub fn counts(evidence: &Evidence) -> BTreeMap<String, usize> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for entry in &evidence.journal {
        let label = match &entry.outcome {
            journal::CallOutcome::Done { replayed: true, .. }
            | journal::CallOutcome::Staged { replayed: true, .. }
            | journal::CallOutcome::Rejected { replayed: true, .. } => "replayed from the first attempt".to_owned(),
            journal::CallOutcome::Done { .. } => format!("done: {}", entry.action),
            journal::CallOutcome::Staged { .. } => format!("staged: {}", entry.action),
            journal::CallOutcome::Rejected { code, .. } => format!("rejected: {code}"),
            journal::CallOutcome::Refused => "refused: scope_missing".to_owned(),
            journal::CallOutcome::Failed { code } => format!("failed: {code}"),
            journal::CallOutcome::Unknown { code } => format!("unknown: {code}"),
        };
        *counts.entry(label).or_default() += 1;
    }
    for states in evidence.audit.approvals.values() {
        if let Some((_, status)) = states.last() {
            *counts.entry(format!("requests for approval: {status:?}")).or_default() += 1;
        }
    }
    counts.insert("joined a pending request".to_owned(), evidence.audit.joined.len());
    let (masses, peers) = evidence.audit.drains.succeeded();
    counts.insert("mass drains that succeeded".to_owned(), masses);
    counts.insert("peers drained by them".to_owned(), peers);
    for watched in &evidence.watched {
        *counts.entry(format!("received: {}", watched.name)).or_default() += watched.received.len();
        *counts.entry("streams resumed".to_owned()).or_default() +=
            usize::try_from(watched.interrupted).unwrap_or(usize::MAX);
    }
    counts.insert("audit records".to_owned(), evidence.audit.trail.len());
    counts
}

/// Returns the kinds of events that a run must have at least once, but did not.
pub fn missing(plan: &Plan, evidence: &Evidence) -> Vec<String> {
    let counts = counts(evidence);
    let mut wanted = vec![
        "done: peers.patch",
        "done: peers.cordon",
        "done: peers.uncordon",
        "done: peers.drain",
        "done: peers.undrain",
        "done: peers.register",
        "done: peers.deregister",
        "done: approvals.approve",
        "done: approvals.reject",
        "staged: peers.drain_many",
        "staged: config.set",
        "staged: clusters.apply",
        "requests for approval: Approved",
        "requests for approval: Rejected",
        "joined a pending request",
        "mass drains that succeeded",
        "peers drained by them",
        "rejected: etag_mismatch",
        "rejected: idempotency_key_reused",
        "rejected: approval_finished",
        "replayed from the first attempt",
        "refused: scope_missing",
    ];
    // Approval requests expire only after a minute.
    if plan.length.saturating_mul(u32::try_from(plan.rounds).unwrap_or(1)) > Duration::from_secs(45) {
        wanted.push("requests for approval: Expired");
    }
    let is_absent = |label: &&str| counts.get(*label).copied().unwrap_or(0) == 0;
    wanted.into_iter().filter(is_absent).map(str::to_owned).collect()
}
