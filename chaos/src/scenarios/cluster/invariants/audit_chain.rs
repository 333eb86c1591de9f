//! The audit chain is intact on every node. Each revision follows the previous one. The chain recomputed from the
//! history rows equals the stored chain, up to the head.

use statemachine::{Hash, Position, Revision, audit};

use crate::{
    scenarios::cluster::evidence::{Evidence, Node},
    world::findings::Findings,
};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    for node in &evidence.nodes {
        check_chain(node, &mut findings);
    }
    findings
}

fn check_chain(node: &Node, findings: &mut Findings) {
    let mut parent = Position::default();
    let mut chain = Hash::default();
    for recorded in &node.units {
        let unit = &recorded.unit;
        let position = unit.position;
        findings.check(
            position.revision == parent.revision.next() && unit.parent == parent,
            || {
                format!(
                    "n{}: {position} names {} as its parent, but comes after {parent}",
                    node.id, unit.parent
                )
            },
        );
        chain = audit::extend(chain, &recorded.bytes);
        findings.check(chain == recorded.chain, || {
            format!(
                "n{}: at {position} the computed chain is {chain}, but the stored one is {}",
                node.id, recorded.chain
            )
        });
        findings.check(unit.encode() == *recorded.bytes, || {
            format!("n{}: {position} is not canonical", node.id)
        });
        parent = position;
    }
    findings.check(parent == node.position && chain == node.chain, || {
        format!(
            "n{}: history ends at {parent} with {chain}, the state is at {} with {}",
            node.id, node.position, node.chain
        )
    });
    findings.check(parent.revision > Revision(0), || format!("n{} has no history", node.id));
}
