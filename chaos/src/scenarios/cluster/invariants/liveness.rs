//! The cluster makes progress whenever it can. Deadlines scale with the latency between the nodes.
//!
//! - Writes succeed while a majority of the voters is healthy and connected.
//! - A node with new disks is rebuilt.
//! - Only removed nodes stop by themselves.
//! - After all faults are healed, each client's last write is acknowledged.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    scenarios::cluster::evidence::Evidence,
    world::{
        findings::Findings,
        history::{Call, Operation, Outcome},
    },
};

/// Returns the maximum time without an acknowledged write while a majority is healthy and connected.
///
/// It allows for an isolated leader to step down, a new election, and clients finding the new leader. `latency_max` is
/// the maximum message latency.
#[must_use]
pub fn write_timeout(latency_max: Duration) -> Duration {
    Duration::from_secs(7) + latency_max * 50
}

/// Returns the maximum time until a node with new disks votes again, once no other fault is active.
#[must_use]
pub fn rebuild_timeout(latency_max: Duration) -> Duration {
    Duration::from_secs(30) + latency_max * 100
}

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    for stopped in &evidence.record.stopped {
        let was_removed = evidence.removed.iter().any(|(node, _)| stopped.is_removal_of(*node));
        findings.check(was_removed, || stopped.describe());
    }
    let within = write_timeout(evidence.latency_max);
    for gap in write_gaps(evidence) {
        findings.check(gap.duration <= within, || {
            format!(
                "no write was acknowledged for {:?} from {:?} on, with a connected majority of healthy voters",
                gap.duration, gap.from
            )
        });
    }
    for rebuilt in &evidence.rebuilt {
        findings.check(rebuilt.duration.is_some(), || {
            format!(
                "n{} was not rebuilt within {:?} from {:?} on, when the other faults had ended",
                rebuilt.node,
                rebuild_timeout(evidence.latency_max),
                rebuilt.from
            )
        });
    }
    let mut last = BTreeMap::new();
    for operation in evidence
        .record
        .operations
        .iter()
        .filter(|operation| is_write(operation))
    {
        last.insert(&operation.client, operation);
    }
    for operation in last.values() {
        findings.check(operation.outcome.is_acknowledged(), || {
            format!("after all faults were healed: {}", operation.describe())
        });
    }
    findings
}

/// An interval without an acknowledged write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteGap {
    /// Its duration.
    pub duration: Duration,
    /// Its start.
    pub from: Duration,
}

/// Returns the gaps before, between and after acknowledged writes, within each interval that had a majority.
pub fn write_gaps(evidence: &Evidence) -> Vec<WriteGap> {
    let operations = &evidence.record.operations;
    let committed = |operation: &&Operation| {
        is_write(operation)
            && match &operation.outcome {
                Outcome::Applied(..) | Outcome::Replayed { .. } | Outcome::Rejected(..) => true,
                Outcome::Seen(..) | Outcome::Failed(_) | Outcome::Unknown(_) => false,
            }
    };
    let mut written: Vec<_> = operations
        .iter()
        .filter(committed)
        .map(|operation| operation.ended)
        .collect();
    written.sort_unstable();
    let mut silences = Vec::new();
    for interval in &evidence.majorities {
        let mut from = interval.from;
        let within = written.iter().filter(|at| interval.from < **at && **at < interval.to);
        for at in within.chain([&interval.to]) {
            let lasts = *at - from;
            silences.push(WriteGap { duration: lasts, from });
            from = *at;
        }
    }
    silences
}

fn is_write(operation: &Operation) -> bool {
    !matches!(operation.call, Call::Read(_) | Call::ReadLocal(_))
}
