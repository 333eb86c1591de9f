//! History has the same floor on every node, however the node got its state. All revisions from the floor on are
//! readable, and none below it.

use statemachine::Revision;

use crate::{scenarios::cluster::evidence::Evidence, world::findings::Findings};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    for pair in evidence.nodes.windows(2) {
        let [a, b] = pair else { continue };
        findings.check(a.floor == b.floor, || {
            format!(
                "history begins at {} on n{}, at {} on n{}",
                a.floor, a.id, b.floor, b.id
            )
        });
    }
    for node in &evidence.nodes {
        let (floor, first) = (node.floor.max(Revision(1)), node.first_row);
        findings.check(first == Some(floor), || {
            format!("n{}: history begins at {floor}, its first row is {first:?}", node.id)
        });
        findings.check(!node.shows_below_floor, || {
            format!("n{} returns revisions below {floor}", node.id)
        });
    }
    findings
}
