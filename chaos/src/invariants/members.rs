//! On every node, the members and voters match the last acknowledged change. A removed node never leads again, learns
//! of its removal, and stops by itself.

use super::Findings;
use crate::evidence::Evidence;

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
        let gone: Vec<_> = evidence.removed.iter().map(|(gone, _)| *gone).collect();
        findings.check(node.removed == gone, || {
            format!("on n{} {:?} were removed, not {gone:?}", node.id, node.removed)
        });
    }
    for (gone, at) in &evidence.removed {
        findings.check(
            record.stopped.iter().any(|stopped| stopped.is_removal_of(*gone)),
            || format!("n{gone} was removed but did not stop"),
        );
        for led in &record.led {
            findings.check(led.node != *gone || led.at <= *at, || {
                format!("n{gone}, removed at {at:?}, leads at {:?} in term {}", led.at, led.term)
            });
        }
    }
    findings
}
