//! Each idempotency key takes effect at most once, and never if its client received a definite failure. Each record's
//! version equals its number of changes.

use std::collections::BTreeMap;

use statemachine::{Outcome as Was, Record, Revision};

use crate::{
    scenarios::cluster::evidence::{Evidence, Node},
    world::{findings::Findings, history::Outcome},
};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let Some(node) = evidence.reference_node() else {
        return findings;
    };
    check_keys(evidence, node, &mut findings);
    check_versions(node, &mut findings);
    findings
}

fn check_keys(evidence: &Evidence, node: &Node, findings: &mut Findings) {
    let mut effects: BTreeMap<(&str, &str), Vec<Revision>> = BTreeMap::new();
    for recorded in &node.units {
        let unit = &recorded.unit;
        if let (Was::Applied { .. }, Some(given)) = (&unit.outcome, &unit.origin.idempotency) {
            let key = (unit.origin.actor.as_str(), given.key.as_str());
            effects.entry(key).or_default().push(unit.position.revision);
        }
    }
    for (key, revisions) in &effects {
        findings.check(revisions.len() == 1, || format!("{key:?} took effect at {revisions:?}"));
    }
    for operation in &evidence.record.operations {
        let applied = effects.get(&(operation.client.as_str(), operation.key.as_str()));
        match &operation.outcome {
            Outcome::Failed(_) | Outcome::Rejected(..) => {
                findings.check(applied.is_none(), || {
                    format!("took effect at {applied:?}: {}", operation.describe())
                });
            }
            Outcome::Applied(..) | Outcome::Replayed { .. } | Outcome::Seen(..) | Outcome::Unknown(_) => {}
        }
    }
}

fn check_versions(node: &Node, findings: &mut Findings) {
    let mut records: BTreeMap<_, Record> = BTreeMap::new();
    for recorded in &node.units {
        for change in recorded.unit.changes() {
            let Some(key) = change.key() else { continue };
            let known = records.get(&key);
            findings.check(known == change.before.as_ref(), || {
                format!(
                    "{}: {key:?} does not match the change's previous value",
                    recorded.unit.position
                )
            });
            let before = change.before.as_ref().map_or(0, |record| record.meta().version);
            match &change.after {
                Some(after) => {
                    findings.check(after.meta().version == before + 1, || {
                        format!(
                            "{}: {key:?} from version {before} to {}",
                            recorded.unit.position,
                            after.meta().version
                        )
                    });
                    records.insert(key, after.clone());
                }
                None => drop(records.remove(&key)),
            }
        }
    }
}
