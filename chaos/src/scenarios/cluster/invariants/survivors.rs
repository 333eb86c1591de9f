//! Any node's disks, at any moment, can be recovered as a single-node cluster that starts.

use crate::{scenarios::cluster::evidence::Evidence, world::findings::Findings};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    for survivor in &evidence.survivors {
        findings.check(survivor.error.is_none(), || {
            let why = survivor.error.clone().unwrap_or_default();
            format!(
                "n{}, recovered alone as of {:?}, does not start: {why}",
                survivor.node, survivor.at
            )
        });
    }
    findings
}
