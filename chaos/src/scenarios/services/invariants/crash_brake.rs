//! A key that crashes its owner ends at most two processes within the crash brake's first wait.

use std::time::Duration;

use crate::{scenarios::services::evidence::Evidence, world::findings::Findings};

const FIRST_WAIT: Duration = Duration::from_secs(15);

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    for (index, at) in evidence.poisonings.iter().enumerate() {
        let third = evidence.poisonings.get(index + 2);
        findings.check(third.is_none_or(|third| *third >= *at + FIRST_WAIT), || {
            format!("one key crashed three processes within {FIRST_WAIT:?} from {at:.1?}")
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::hand_over, *};

    #[test]
    fn third_crash_must_wait() {
        for (third, holds) in [(15, false), (16, true)] {
            let mut evidence = hand_over();
            evidence.poisonings = [1, 2, third].map(Duration::from_secs).into();
            assert_eq!(check(&evidence).violations.is_empty(), holds, "{third}");
        }
    }
}
