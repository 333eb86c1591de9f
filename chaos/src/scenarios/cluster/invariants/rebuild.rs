//! History is sufficient for replication: applied to another cluster's empty state, it reproduces every digest.

use statemachine::{ApplyOutcome, Entry, Replicated, State, apply};

use crate::{scenarios::cluster::evidence::Evidence, world::findings::Findings};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let Some(node) = evidence.reference_node() else {
        return findings;
    };
    let mut state = State::default();
    for recorded in &node.units {
        let entry = Entry::Replicated(Replicated {
            unit: recorded.bytes.to_vec(),
            chain: recorded.chain,
        });
        let outcome = apply(&mut state, &entry).outcome;
        findings.check(matches!(outcome, ApplyOutcome::Recorded(_)), || {
            format!("cannot replay {}: {outcome:?}", recorded.unit.position)
        });
        findings.check(state.mesh.digest() == recorded.digest, || {
            format!(
                "after {} the digest is {}, not {}",
                recorded.unit.position,
                state.mesh.digest(),
                recorded.digest
            )
        });
    }
    findings.check(state.mesh.digest() == node.digest, || {
        format!(
            "the replayed digest is {}, but n{} has {}",
            state.mesh.digest(),
            node.id,
            node.digest
        )
    });
    findings
}
