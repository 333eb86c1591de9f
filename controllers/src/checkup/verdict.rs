//! Evaluates checkup responses. Pure.

use std::collections::BTreeMap;

use statemachine::{Hash, NodeId};

/// One member's checkup response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberReport {
    pub node: NodeId,
    pub voter: bool,
    /// Its digest at the requested revision, if it has one.
    pub digest: Option<Hash>,
    /// True if its clock is already known to be wrong.
    pub has_clock_alarm: bool,
    /// Its clock offset from the leader, in ms. Positive if it is ahead.
    pub offset_ms: i64,
    /// Maximum error of the offset.
    pub uncertainty_ms: u64,
}

/// The result of comparing digests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DigestVerdict {
    /// All reported digests are equal, or fewer than two were reported.
    Same,
    /// A majority of the voters agrees, and these nodes differ from it.
    Outliers { nodes: Vec<(NodeId, Hash)>, majority: Hash },
    /// They differ, and no majority of the voters agrees.
    NoMajority(Vec<(NodeId, Hash)>),
}

/// Compares digests at one revision. `voters` counts all voters, including those that did not respond.
pub(crate) fn compare_digests(reports: &[MemberReport], voters: usize) -> DigestVerdict {
    let known = || reports.iter().filter_map(|report| Some((report, report.digest?)));
    let mut votes: BTreeMap<Hash, usize> = BTreeMap::new();
    for (report, digest) in known() {
        *votes.entry(digest).or_default() += usize::from(report.voter);
    }
    if votes.len() < 2 {
        return DigestVerdict::Same;
    }
    let majority = votes.iter().find(|(_, count)| **count > voters / 2);
    match majority {
        Some((majority, _)) => DigestVerdict::Outliers {
            nodes: known()
                .filter(|(_, digest)| digest != majority)
                .map(|(report, digest)| (report.node, digest))
                .collect(),
            majority: *majority,
        },
        None => DigestVerdict::NoMajority(known().map(|(report, digest)| (report.node, digest)).collect()),
    }
}

/// A clock, compared with those of the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClockOffset {
    pub node: NodeId,
    /// Its offset from the median of the voters' clocks, in ms. Positive if it is ahead.
    pub offset_ms: i64,
    /// Maximum error of the offset.
    pub uncertainty_ms: u64,
}

impl ClockOffset {
    /// Returns true if the offset exceeds the limit even after allowing for the error.
    pub fn exceeds(&self, limit_ms: u64) -> bool {
        self.offset_ms.unsigned_abs() > limit_ms.saturating_add(self.uncertainty_ms)
    }

    /// Returns true if the offset plus its error is at most 80 % of the limit. The margin keeps the alarm from
    /// flapping.
    pub fn has_recovered(&self, limit_ms: u64) -> bool {
        self.offset_ms.unsigned_abs().saturating_add(self.uncertainty_ms) <= limit_ms - limit_ms / 5
    }
}

/// Compares every clock with the median of the voters' clocks. One outlier barely moves the median.
pub(crate) fn clock_offsets(reports: &[MemberReport]) -> Vec<ClockOffset> {
    let Some((median, median_uncertainty_ms)) = median_offset(reports) else {
        return Vec::new();
    };
    let offset = |report: &MemberReport| ClockOffset {
        node: report.node,
        offset_ms: report.offset_ms.saturating_sub(median),
        // The leader measures its own clock exactly, but not the median. Under load that error can exceed the limit.
        uncertainty_ms: match report.offset_ms == median {
            true => report.uncertainty_ms,
            false => report.uncertainty_ms.saturating_add(median_uncertainty_ms),
        },
    };
    reports.iter().map(offset).collect()
}

/// Returns the median of the voters' offsets, and its error. An even count has two middle clocks, and an alarm breaks that tie.
///
/// An alarm does not exclude a clock. Otherwise one wrong clock without an alarm could outvote two repaired ones.
fn median_offset(reports: &[MemberReport]) -> Option<(i64, u64)> {
    let mut voters: Vec<_> = reports.iter().filter(|report| report.voter).collect();
    voters.sort_unstable_by_key(|report| (report.offset_ms, report.node));
    let low = voters.get(voters.len().checked_sub(1)? / 2)?;
    let high = voters.get(voters.len() / 2)?;
    let (low, high) = match (low.has_clock_alarm, high.has_clock_alarm) {
        (false, true) => (low, low),
        (true, false) => (high, high),
        (false, false) | (true, true) => (low, high),
    };
    let uncertainty_ms = low.uncertainty_ms.midpoint(high.uncertainty_ms);
    Some((low.offset_ms.midpoint(high.offset_ms), uncertainty_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Hash = Hash([1; 32]);
    const B: Hash = Hash([2; 32]);
    const C: Hash = Hash([3; 32]);

    fn answer(node: u64, voter: bool, digest: Option<Hash>, offset_ms: i64) -> MemberReport {
        MemberReport {
            node: NodeId(node),
            voter,
            digest,
            has_clock_alarm: false,
            offset_ms,
            uncertainty_ms: 5,
        }
    }

    fn compare(answers: &[(bool, Option<Hash>)], voters: usize) -> DigestVerdict {
        let answers: Vec<_> = (1..)
            .zip(answers)
            .map(|(node, (voter, digest))| answer(node, *voter, *digest, 0))
            .collect();
        compare_digests(&answers, voters)
    }

    #[test]
    fn nodes_that_differ_from_majority_are_reported() {
        let v = |digest| (true, Some(digest));
        assert_eq!(compare(&[v(A), v(A), v(A)], 3), DigestVerdict::Same);
        assert_eq!(compare(&[v(A), (true, None), v(A)], 3), DigestVerdict::Same);
        assert_eq!(compare(&[], 3), DigestVerdict::Same);
        let odd = |node, digest, majority| DigestVerdict::Outliers {
            nodes: vec![(NodeId(node), digest)],
            majority,
        };
        assert_eq!(compare(&[v(A), v(B), v(A)], 3), odd(2, B, A));
        // The leader itself may be in the minority.
        assert_eq!(compare(&[v(A), v(B), v(B)], 3), odd(1, A, B));
        // A learner is checked but does not count towards the majority.
        assert_eq!(
            compare(&[v(A), v(A), (false, Some(B)), (false, Some(A))], 3),
            odd(3, B, A)
        );
        assert_eq!(compare(&[v(A)], 1), DigestVerdict::Same);
        assert_eq!(compare(&[v(A), (false, Some(C))], 1), odd(2, C, A));
    }

    #[test]
    fn digests_without_majority_are_divided() {
        let v = |digest| (true, Some(digest));
        let divided =
            |answers: &[(bool, Option<Hash>)], voters| matches!(compare(answers, voters), DigestVerdict::NoMajority(_));
        assert!(divided(&[v(A), v(B), v(C)], 3));
        assert!(
            divided(&[v(A), v(B), (true, None)], 3),
            "one is silent: two against each other"
        );
        assert!(divided(&[v(A), v(A), v(B), v(B)], 4));
        assert!(divided(&[v(A), v(A), v(B)], 5), "two of five are no majority");
        assert!(!divided(&[v(A), v(A), v(A), v(B), v(B)], 5));
    }

    #[test]
    fn only_the_skewed_clock_exceeds_the_limit() {
        let year = 365 * 86_400_000;
        // The leader is a year ahead, so it measures all others as a year behind.
        let seen = clock_offsets(&[
            answer(1, true, None, 0),
            answer(2, true, None, -year),
            answer(3, true, None, 10 - year),
        ]);
        assert_eq!(
            seen.iter().map(|o| o.exceeds(1_000)).collect::<Vec<_>>(),
            [true, false, false]
        );
        // A learner's clock is checked but does not affect the median.
        let seen = clock_offsets(&[
            answer(1, true, None, 0),
            answer(2, true, None, 40),
            answer(3, false, None, 5_000),
        ]);
        assert_eq!(seen.iter().map(|o| o.offset_ms).collect::<Vec<_>>(), [-20, 20, 4_980]);
        assert_eq!(clock_offsets(&[]), []);
    }

    #[test]
    fn leader_that_reads_responses_late_does_not_blame_its_own_clock() {
        let exceeds = |offset_ms, uncertainty_ms| {
            let follower = |node| MemberReport {
                uncertainty_ms,
                ..answer(node, true, None, offset_ms)
            };
            clock_offsets(&[answer(1, true, None, 0), follower(2), follower(3)])[0].exceeds(1_000)
        };
        assert!(!exceeds(-1_100, 1_100));
        assert!(exceeds(-2_200, 1_100));
    }

    #[test]
    fn alarm_breaks_a_tie_but_does_not_outvote_a_majority() {
        let offsets = |clocks: &[(bool, i64)]| -> Vec<i64> {
            let reports = (1..)
                .zip(clocks)
                .map(|(node, (has_clock_alarm, offset_ms))| MemberReport {
                    has_clock_alarm: *has_clock_alarm,
                    ..answer(node, true, None, *offset_ms)
                });
            let seen = clock_offsets(&reports.collect::<Vec<_>>());
            seen.iter().map(|clock| clock.offset_ms).collect()
        };
        assert_eq!(offsets(&[(false, 0), (true, 6_000)]), [0, 6_000]);
        assert_eq!(offsets(&[(true, 0), (false, 6_000)]), [-6_000, 0]);
        assert_eq!(offsets(&[(true, 0), (true, 6_000)]), [-3_000, 3_000]);
        assert_eq!(offsets(&[(true, 0), (true, 0), (false, 6_000)]), [0, 0, 6_000]);
    }

    #[test]
    fn uncertain_offset_neither_raises_nor_clears_alarm() {
        let at = |offset_ms| ClockOffset {
            node: NodeId(1),
            offset_ms,
            uncertainty_ms: 100,
        };
        assert!(at(1_101).exceeds(1_000) && at(-1_101).exceeds(1_000));
        assert!(!at(1_100).exceeds(1_000) && !at(1_100).has_recovered(1_000));
        assert!(!at(701).has_recovered(1_000) && at(-700).has_recovered(1_000));
    }
}
