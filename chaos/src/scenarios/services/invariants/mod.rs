//! The invariants of services. They use only the evidence, and know nothing of faults.

mod crash_brake;
mod fresh_claims;
mod fresh_routes;
mod one_owner;
mod ranges;
mod served_again;
mod tokens;

use super::evidence::Evidence;
use crate::world::findings::Findings;

pub(super) fn check(evidence: &Evidence) -> Vec<(&'static str, Findings)> {
    vec![
        ("ranges", ranges::check(evidence)),
        ("one-owner", one_owner::check(evidence)),
        ("tokens", tokens::check(evidence)),
        ("fresh-claims", fresh_claims::check(evidence)),
        ("fresh-routes", fresh_routes::check(evidence)),
        ("served-again", served_again::check(evidence)),
        ("crash-brake", crash_brake::check(evidence)),
    ]
}

/// Checks only that no key had two owners, and that no token fell.
pub(super) fn check_safety(evidence: &Evidence) -> Vec<(&'static str, Findings)> {
    vec![
        ("one-owner", one_owner::check(evidence)),
        ("tokens", tokens::check(evidence)),
    ]
}

/// Returns evidence that passes: `a` hands the only key over to `b`, whose claim begins at 11 s.
#[cfg(test)]
fn hand_over() -> Evidence {
    use std::time::Duration;

    use api_client::shards::Token;
    use statemachine_rules::range::HashRange;

    use super::{
        evidence::{Activity, Assignment, OPEN, Ownership, Partition, Recovery, Span},
        keys::Key,
    };

    fn span<T>(fact: T, from: u64, until: Option<u64>) -> Span<T> {
        let (from, until) = (Duration::from_secs(from), until.map_or(OPEN, Duration::from_secs));
        Span { fact, from, until }
    }

    let key = Key {
        namespace: "orders".into(),
        hash: 0,
        text: "k".into(),
        service: "orders".into(),
        is_elastic: true,
    };
    let owner = |process: &str, shard_epoch, activity| Ownership {
        key: key.clone(),
        token: Token {
            mesh_epoch: 1,
            shard_epoch,
        },
        process: process.into(),
        activity,
    };
    let at = |peer: &str, shard_epoch| Assignment {
        key: key.clone(),
        peer: peer.to_owned(),
        shard_epoch,
    };
    let evidence = Evidence {
        keys: vec![key.clone()],
        ownership: vec![
            span(owner("a#1", 1, Activity::Claim), 1, Some(9)),
            span(owner("a#1", 1, Activity::Request), 9, Some(10)),
            span(owner("b#1", 2, Activity::Claim), 11, None),
        ],
        assignments: vec![span(at("a", 1), 0, Some(10)), span(at("b", 2), 10, None)],
        first_epochs: [1].into(),
        partitions: vec![span(
            Partition::new("the mesh", "orders", [HashRange::ALL].into_iter()),
            0,
            None,
        )],
        routes: vec![span(at("a", 1), 1, Some(11)), span(at("b", 2), 30, None)],
        elections: Vec::new(),
        poisonings: vec![Duration::from_secs(9)],
        poisonings_max: 2,
        has_passives: false,
        recovery: Some(Recovery {
            from: Duration::from_secs(20),
            lease: Duration::from_secs(10),
            until: Duration::from_secs(40),
        }),
    };
    for (name, findings) in check(&evidence) {
        assert!(findings.checked > 0 && findings.violations.is_empty(), "{name}");
    }
    evidence
}
