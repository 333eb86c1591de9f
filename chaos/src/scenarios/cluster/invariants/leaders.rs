//! At most one node leads in a term.

use crate::{scenarios::cluster::evidence::Evidence, world::findings::Findings};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    for (term, leaders) in &evidence.record.leaders {
        findings.check(leaders.len() == 1, || {
            format!("term {term} has the leaders {leaders:?}")
        });
    }
    findings
}
