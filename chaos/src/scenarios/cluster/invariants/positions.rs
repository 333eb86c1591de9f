//! A revision has one content everywhere and at all times: in publications by any node, in responses to clients, and in
//! the final history. Each process publishes revisions in order, each once.

use std::collections::BTreeMap;

use statemachine::{Hash, NodeId, Revision};

use crate::{
    scenarios::cluster::evidence::Evidence,
    world::{findings::Findings, history::Outcome},
};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let mut known: BTreeMap<Revision, (Hash, String)> = BTreeMap::new();
    let mut last: BTreeMap<(NodeId, u64), Revision> = BTreeMap::new();
    let mut observe = |findings: &mut Findings, revision, chain, source: String| {
        let (first, first_source) = known.entry(revision).or_insert_with(|| (chain, source.clone()));
        findings.check(*first == chain, || {
            format!("revision {revision} has two audit chain hashes: {first} ({first_source}) and {chain} ({source})")
        });
    };
    for node in &evidence.nodes {
        for recorded in &node.units {
            let revision = recorded.unit.position.revision;
            observe(
                &mut findings,
                revision,
                recorded.chain,
                format!("final history of n{}", node.id),
            );
        }
    }
    for published in &evidence.record.published {
        let (node, process, revision) = (published.node, published.process, published.revision);
        observe(
            &mut findings,
            revision,
            published.chain,
            format!("process {process} of n{node}"),
        );
        if let Some(before) = last.insert((node, process), revision) {
            findings.check(revision > before, || {
                format!("process {process} of n{node} published {revision} after {before}")
            });
        }
    }
    for operation in &evidence.record.operations {
        match &operation.outcome {
            Outcome::Applied(revision, Some(chain)) | Outcome::Seen(revision, Some(chain), _) => {
                observe(&mut findings, *revision, *chain, operation.describe());
            }
            _ => {}
        }
    }
    findings
}
