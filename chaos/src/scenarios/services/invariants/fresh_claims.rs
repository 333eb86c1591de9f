//! A claim that is not `believed` was committed, and ends within one lease after the peer has lost the key.
//!
//! A reader has no token, so a claim on it was never committed. An owner that misses a split or a merge loses no key.
//! A new leader that has just restarted continues from the last committed mesh time, so an election can begin that lease again.

use std::time::Duration;

use crate::{
    scenarios::services::evidence::{Assignment, Evidence, Span},
    world::findings::Findings,
};

/// The default of `presence.drift`, and the time by which the wall clocks of two leaders may differ.
const CLOCK_ERROR: Duration = Duration::from_millis(1_400);

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let Some(recovery) = evidence.recovery else {
        return findings;
    };
    for claim in evidence.claims() {
        let used = Assignment {
            key: claim.fact.key.clone(),
            peer: claim.fact.process.split('#').next().unwrap_or_default().to_owned(),
            shard_epoch: claim.fact.token.shard_epoch,
        };
        let lag = evidence.lag(&used, claim.from, claim.until, |commit| loss(evidence, commit));
        let until = claim.until.min(recovery.until);
        let election = evidence.elections.iter().rfind(|election| **election <= until);
        let under_one_leader = until - election.copied().unwrap_or_default();
        findings.check(
            lag.is_some_and(|lag| lag.min(under_one_leader) <= recovery.lease + CLOCK_ERROR),
            || match lag {
                Some(lag) => format!("{claim}, for {lag:?} after it had lost the key"),
                None => format!("{claim}, which the mesh never gave it"),
            },
        );
    }
    findings
}

/// Returns the end of an assignment, or of the last one that follows it through splits and merges.
fn loss(evidence: &Evidence, commit: &Span<Assignment>) -> Duration {
    let Assignment { key, peer, .. } = &commit.fact;
    let resizes = evidence.assignments.iter().filter(|Span { fact, .. }| {
        key.is_elastic && (&fact.key, &fact.peer) == (key, peer) && evidence.first_epochs.contains(&fact.shard_epoch)
    });
    resizes.fold(
        commit.until,
        |end, next| if next.from == end { next.until } else { end },
    )
}

#[cfg(test)]
mod tests {
    use super::{super::hand_over, *};

    #[test]
    fn claim_may_outlast_its_assignment_or_a_later_election_by_one_lease() {
        for (election, until, holds) in [(0, 21, true), (0, 22, false), (15, 26, true), (15, 27, false)] {
            let mut evidence = hand_over();
            evidence.elections.push(Duration::from_secs(election));
            evidence.ownership[0].until = Duration::from_secs(until);
            assert_eq!(check(&evidence).violations.is_empty(), holds, "{until}");
        }
    }

    #[test]
    fn claim_may_outlast_a_split_but_no_other_new_token_of_its_peer() {
        for (first_epoch, holds) in [(2, true), (3, false)] {
            let mut evidence = hand_over();
            evidence.ownership.truncate(1);
            evidence.ownership[0].until = Duration::from_secs(35);
            evidence.assignments[1].fact.peer = "a".to_owned();
            evidence.first_epochs.insert(first_epoch);
            assert_eq!(check(&evidence).violations.is_empty(), holds, "{first_epoch}");
        }
    }

    #[test]
    fn claim_that_lasts_through_a_long_disabling_is_found() {
        let mut evidence = hand_over();
        let mut enabled = evidence.assignments[1].clone();
        (evidence.assignments[1].until, enabled.from) = (Duration::from_secs(15), Duration::from_secs(30));
        evidence.assignments.push(enabled);
        assert!(check(&evidence).violations[0].contains("for 15s after"));
    }

    #[test]
    fn claim_of_another_peer_than_the_owner_is_found() {
        let mut evidence = hand_over();
        evidence.ownership[2].fact.process = "c#1".into();
        assert!(check(&evidence).violations[0].ends_with("never gave it"));
    }
}
