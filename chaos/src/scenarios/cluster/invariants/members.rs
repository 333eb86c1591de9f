//! On every node, the members and voters match the last acknowledged change. A removed node never leads again, learns
//! of its removal, and stops by itself.

use crate::{scenarios::cluster::evidence::Evidence, world::findings::Findings};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let record = &evidence.record;
    for node in &evidence.nodes {
        findings.check(node.voters == evidence.voters, || {
            format!(
                "on n{} the voters are {:?}, not {:?}",
                node.id, node.voters, evidence.voters
            )
        });
        let removed: Vec<_> = evidence.removed.iter().map(|(removed, _)| *removed).collect();
        findings.check(node.removed == removed, || {
            format!(
                "on n{} the removed nodes are {:?}, expected {removed:?}",
                node.id, node.removed
            )
        });
    }
    for (removed, at) in &evidence.removed {
        findings.check(
            record.stopped.iter().any(|stopped| stopped.is_removal_of(*removed)),
            || format!("n{removed} was removed but did not stop"),
        );
        for change in &record.leader_changes {
            findings.check(change.node != *removed || change.at <= *at, || {
                format!(
                    "n{removed}, removed at {at:?}, leads at {:?} in term {}",
                    change.at, change.term
                )
            });
        }
    }
    findings
}
