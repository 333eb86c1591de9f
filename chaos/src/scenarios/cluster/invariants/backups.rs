//! A backup is a consistent copy of the mesh. It has every write acknowledged before it was requested, history from the
//! floor, and the matching state. Restoring it gives a mesh that continues from its position.

use crate::{
    scenarios::cluster::{
        evidence::{Evidence, Node},
        restored::{BackupSummary, RestoreResult},
    },
    world::findings::Findings,
};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let Some(node) = evidence.reference_node() else {
        return findings;
    };
    for restored in &evidence.backups {
        let name = format!(
            "the backup of n{} requested after revision {}",
            restored.node, restored.seen.0
        );
        match &restored.outcome {
            Ok(summary) => check_backup(restored, summary, node, &name, &mut findings),
            Err(why) => findings.check(false, || format!("{name}: {why}")),
        }
    }
    findings
}

fn check_backup(restored: &RestoreResult, summary: &BackupSummary, node: &Node, name: &str, findings: &mut Findings) {
    let (at, (seen, chain)) = (summary.position.revision, restored.seen);
    findings.check(at >= seen, || format!("{name} ends at {at}"));
    findings.check(node.chain_at(seen) == Some(chain), || {
        format!("{name}: the revision acknowledged before it is not in history")
    });
    let unit = node.unit(at);
    let is_history = unit.is_some_and(|recorded| {
        recorded.unit.position == summary.position
            && recorded.chain == summary.chain
            && recorded.digest == summary.digest
    });
    findings.check(is_history, || format!("{name} holds {summary:?}, history {unit:?}"));
    let (floor, count) = (summary.floor.0.max(1), summary.revisions);
    findings.check(floor + count == at.0 + 1, || {
        format!("{name} has {count} revisions from {floor} to {at}")
    });
    let continues = summary.from == summary.position
        && summary.to.revision == at.next()
        && summary.to.timeline != summary.position.timeline;
    findings.check(continues, || {
        format!("{name} is restored from {} to {}", summary.from, summary.to)
    });
}
