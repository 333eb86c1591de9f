//! The shards of a namespace cover each hash exactly once, in the mesh's state and in every map of a router.

use statemachine_rules::range::HashRange;

use crate::{scenarios::services::evidence::Evidence, world::findings::Findings};

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    for span in &evidence.partitions {
        let flaw = flaw(&span.fact.ranges);
        findings.check(flaw.is_none(), || format!("{span}: {}", flaw.unwrap_or_default()));
    }
    findings
}

/// Describes the first gap or overlap of sorted ranges.
fn flaw(ranges: &[HashRange]) -> Option<String> {
    let mut next = Some(0);
    for range in ranges {
        if next != Some(range.first) || range.last < range.first {
            return Some(format!("{range} is empty, or follows a gap or an overlap"));
        }
        next = range.last.checked_add(1);
    }
    next.map(|hash| format!("no shard has the hashes from {hash:016x}"))
}

#[cfg(test)]
mod tests {
    use super::{super::hand_over, *};

    #[test]
    fn gap_overlap_or_empty_range_is_found_at_both_ends_and_between() {
        const MAX: u64 = u64::MAX;
        for (ranges, holds) in [
            (&[(0, 0), (1, MAX - 1), (MAX, MAX)][..], true),
            (&[], false),
            (&[(1, MAX)], false),
            (&[(0, MAX - 1)], false),
            (&[(0, 4), (6, MAX)], false),
            (&[(0, 5), (5, MAX)], false),
            (&[(0, 4), (5, 4), (5, MAX)], false),
            (&[(0, MAX), (0, MAX)], false),
        ] {
            let mut evidence = hand_over();
            evidence.partitions[0].fact.ranges =
                ranges.iter().map(|&(first, last)| HashRange { first, last }).collect();
            assert_eq!(check(&evidence).violations.is_empty(), holds, "{ranges:?}");
        }
    }
}
