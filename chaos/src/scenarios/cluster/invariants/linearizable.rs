//! Operations are linearizable: each takes effect between its start and its end, in one total order.
//!
//! No search is needed, because every response names its revision, and history records each revision. The check
//! verifies that revision order respects real time, and that each response matches its revision.

use std::{collections::BTreeMap, sync::Arc};

use statemachine::{Outcome as Was, RecordedUnit, Revision};

use crate::{
    scenarios::cluster::{
        evidence::{Evidence, Node},
        port,
    },
    world::{
        findings::Findings,
        history::{Call, Operation, Outcome, PeerSnapshot},
    },
};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let Some(node) = evidence.reference_node() else {
        return findings;
    };
    let operations = &evidence.record.operations;
    check_real_time(operations, node, &mut findings);
    let peers = PeerHistory::of(node);
    for operation in operations {
        match (&operation.call, &operation.outcome) {
            (Call::Read(peer) | Call::ReadLocal(peer), Outcome::Seen(revision, chain, seen)) => {
                let recorded = node.chain_at(*revision);
                findings.check(
                    recorded.is_some() && chain.is_none_or(|chain| recorded == Some(chain)),
                    || format!("the read revision is not in history: {}", operation.describe()),
                );
                let expected = peers.at(peer, *revision);
                findings.check(expected == seen.as_ref(), || {
                    format!("history has {expected:?}: {}", operation.describe())
                });
            }
            (
                Call::Write {
                    peer,
                    if_match: Some(etag),
                },
                Outcome::Applied(revision, _),
            ) => {
                let before = Revision(revision.0.saturating_sub(1));
                let expected = peers.at(peer, before).map(|seen| seen.etag.as_str());
                findings.check(expected == Some(etag), || {
                    format!("the ETag was {expected:?}, not {etag}: {}", operation.describe())
                });
            }
            _ => {}
        }
    }
    findings
}

/// Checks real-time order: an operation's revision must not be below that of any operation that ended before it began.
/// A write's must be strictly above.
fn check_real_time(operations: &[Operation], node: &Node, findings: &mut Findings) {
    // The revision at which an operation took effect, and whether it made that revision itself.
    let effect = |operation: &Operation| match (&operation.call, &operation.outcome) {
        (Call::ReadLocal(_), _) => None,
        (_, Outcome::Applied(revision, _) | Outcome::Rejected(Some(revision), _)) => Some((*revision, true)),
        (_, Outcome::Replayed { of, .. }) => Some((*of, true)),
        (_, Outcome::Seen(revision, ..)) => Some((*revision, false)),
        (_, Outcome::Rejected(None, _)) => None,
        (_, Outcome::Failed(_) | Outcome::Unknown(_)) => {
            applied_revision(operation, node).map(|revision| (revision, true))
        }
    };
    let mut moments: Vec<(u64, &Operation)> = Vec::new();
    for operation in operations {
        moments.push((operation.invoked, operation));
        // An unacknowledged operation constrains no other. It only has to take effect after its own start.
        if let Some(completed) = operation.completed.filter(|_| operation.outcome.is_acknowledged()) {
            moments.push((completed, operation));
        }
    }
    moments.sort_by_key(|(moment, _)| *moment);
    let mut floor = Revision(0);
    let mut set_by = None;
    for (moment, operation) in moments {
        let Some((revision, strictly)) = effect(operation) else {
            continue;
        };
        if moment == operation.invoked {
            findings.check(if strictly { revision > floor } else { revision >= floor }, || {
                let before = set_by.map_or_else(String::new, Operation::describe);
                format!(
                    "real-time order violated at revision {revision}: {}; completed before it began: {before}",
                    operation.describe()
                )
            });
        } else if revision > floor {
            floor = revision;
            set_by = Some(operation);
        }
    }
}

/// Returns the revision at which an unacknowledged operation took effect, if it did.
fn applied_revision(operation: &Operation, node: &Node) -> Option<Revision> {
    let is_same_request = |recorded: &&Arc<RecordedUnit>| {
        let unit = &recorded.unit;
        unit.origin.actor == operation.client
            && unit
                .origin
                .idempotency
                .as_ref()
                .is_some_and(|given| given.key == operation.key)
            && matches!(unit.outcome, Was::Applied { .. })
    };
    node.units
        .iter()
        .find(is_same_request)
        .map(|recorded| recorded.unit.position.revision)
}

/// Every peer after every revision that changed it.
struct PeerHistory(BTreeMap<String, Vec<(Revision, Option<PeerSnapshot>)>>);

impl PeerHistory {
    fn of(node: &Node) -> Self {
        let mut peers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for recorded in &node.units {
            for (peer, after) in port::peers_after(recorded) {
                peers
                    .entry(peer)
                    .or_default()
                    .push((recorded.unit.position.revision, after));
            }
        }
        Self(peers)
    }

    fn at(&self, peer: &str, revision: Revision) -> Option<&PeerSnapshot> {
        let changes = self.0.get(peer)?;
        let after = changes.partition_point(|(changed, _)| *changed <= revision);
        changes.get(after.checked_sub(1)?)?.1.as_ref()
    }
}
