//! At any instant, at most one process owns a key.
//!
//! A process owns a key while it grants claims that are not `believed`. It stays the owner until its requests and its
//! listener's stop have ended, unless its lease ends first.

use crate::{scenarios::services::evidence::Evidence, world::findings::Findings};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let mut open = Vec::new();
    for span in &evidence.ownership {
        open.push(span);
        open.retain(|earlier| earlier.until > span.from);
        let rival = open
            .iter()
            .find(|other| other.fact.key == span.fact.key && other.fact.process != span.fact.process);
        findings.check(rival.is_none(), || format!("{}, but {span}", rival.unwrap_or(&span)));
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{super::hand_over, check};

    #[test]
    fn claim_or_request_that_outlasts_the_hand_over_is_a_second_owner() {
        for (index, activity) in [(0, "a#1 claims"), (1, "a#1 runs a request")] {
            let mut evidence = hand_over();
            evidence.ownership[index].until = Duration::from_secs(11);
            assert!(check(&evidence).violations.is_empty());
            evidence.ownership[index].until += Duration::from_millis(5);
            assert!(check(&evidence).violations[0].starts_with(activity));
        }
    }

    #[test]
    fn two_processes_under_one_name_are_two_owners() {
        let mut evidence = hand_over();
        evidence.ownership[0].until = Duration::from_secs(12);
        evidence.ownership[2].fact.process = "a#2".into();
        assert_eq!(check(&evidence).violations.len(), 1);
        evidence.ownership[2].fact.key.hash = 1;
        assert!(check(&evidence).violations.is_empty());
    }
}
