//! Once a key has crashed as many owners as its poison allows, each further crash waits for the crash brake.

use std::time::Duration;

use crate::{scenarios::services::evidence::Evidence, world::findings::Findings};

const FIRST_WAIT: Duration = Duration::from_secs(15);

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    for (at, count) in evidence.poisonings.iter().zip(1..) {
        let next = evidence.poisonings.get(count);
        let has_waited = next.is_none_or(|next| *next >= *at + FIRST_WAIT);
        findings.check(count < evidence.poisonings_max || has_waited, || {
            format!("one key had crashed {count} processes at {at:.1?}, and crashed another within {FIRST_WAIT:?}")
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::hand_over, *};

    #[test]
    fn crash_beyond_the_limit_must_wait() {
        for (max, third, holds) in [(2, 16, false), (2, 17, true), (3, 3, true)] {
            let mut evidence = hand_over();
            evidence.poisonings = [1, 2, third].map(Duration::from_secs).into();
            evidence.poisonings_max = max;
            assert_eq!(check(&evidence).violations.is_empty(), holds, "{max} {third}");
        }
    }
}
