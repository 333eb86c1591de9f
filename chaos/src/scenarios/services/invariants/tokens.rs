//! A key's fencing token never falls, and it rises with each process that claims the key.

use std::collections::BTreeMap;

use crate::{scenarios::services::evidence::Evidence, world::findings::Findings};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let mut latest = BTreeMap::new();
    for claim in evidence.claims() {
        if let Some(previous) = latest.insert(&claim.fact.key, claim) {
            let (before, after) = (&previous.fact, &claim.fact);
            let holds = after.token > before.token || (after.token, &after.process) == (before.token, &before.process);
            findings.check(holds, || format!("{previous}, and then {claim}"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use api_client::shards::Token;

    use super::{super::hand_over, check};

    #[test]
    fn token_rises_for_another_process_and_never_falls() {
        for (process, token, holds) in [
            ("a#1", "1.1", true),
            ("a#1", "1.0", false),
            ("a#2", "1.1", false),
            ("b#1", "1.1", false),
            ("b#1", "0.9", false),
            ("b#1", "2.0", true),
        ] {
            let mut evidence = hand_over();
            let claim = &mut evidence.ownership[2].fact;
            (claim.process, claim.token) = (process.into(), token.parse::<Token>().unwrap());
            assert_eq!(check(&evidence).violations.is_empty(), holds, "{process} {token}");
        }
    }
}
