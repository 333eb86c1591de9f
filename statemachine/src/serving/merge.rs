//! Joins the observations of one pass with those of the last.

use std::{collections::BTreeMap, ops::RangeInclusive};

use crate::record::{Cause, Observation};

/// Two reports of one time differ by less than this, unless a clock has jumped.
pub(super) const TOLERANCE_MS: u64 = 2_000;
/// An ended observation is kept for this time, so that it is written and its repetitions are recognised.
pub(super) const ENDED_KEPT_MS: u64 = 30_000;
/// The most ended observations that are kept for one owner.
const ENDED_MAX: usize = 32;

/// Returns the ends of the observations that are kept, if no pass ran from `lost_ms` on.
pub(super) fn kept_around(lost_ms: u64, now_ms: u64) -> RangeInclusive<u64> {
    lost_ms.min(now_ms.saturating_sub(ENDED_KEPT_MS - 1))..=now_ms.saturating_add(ENDED_KEPT_MS)
}

/// Returns true if both describe one event.
fn is_repetition(old: &Observation, new: &Observation) -> bool {
    // A later leader would blame the control plane for any lease that expired before its time.
    let is_lease = |entry: &Observation| matches!(entry.cause, Cause::ControlPlaneDown | Cause::LeaseExpired);
    (old.cause == new.cause || (is_lease(old) && is_lease(new)))
        // A leaving peer reports no age.
        && (old.since_ms.abs_diff(new.since_ms) < TOLERANCE_MS || new.cause == Cause::OwnerLeft)
        && old.until_ms.is_none_or(|until_ms| new.since_ms < until_ms)
        && (new.keys.is_empty() || new.keys.iter().any(|(first, last)| old.touches(*first, *last)))
}

/// Continues the sorted entries of the last pass. A repeated one keeps its times and words, so that it causes no write.
/// Any other gets its end from `end_ms`. It is dropped if that is outside `kept`.
pub(super) fn merge(
    before: Vec<Observation>,
    mut current: Vec<Observation>,
    end_ms: impl Fn(&Observation) -> Option<u64>,
    kept: RangeInclusive<u64>,
) -> Vec<Observation> {
    let mut is_repeated = vec![false; before.len()];
    for new in &mut current {
        let first = before.partition_point(|old| old.owner < new.owner);
        let same_owner = (first..)
            .zip(&before[first..])
            .take_while(|(_, old)| old.owner == new.owner);
        let repeated = same_owner.filter(|(_, old)| is_repetition(old, new));
        if let Some((index, old)) = repeated.min_by_key(|(_, old)| old.since_ms.abs_diff(new.since_ms)) {
            is_repeated[index] = true;
            (new.cause, new.since_ms) = (old.cause, old.since_ms);
            new.note.clone_from(&old.note);
            if old
                .until_ms
                .zip(new.until_ms)
                .is_some_and(|(old, new)| old.abs_diff(new) < TOLERANCE_MS)
            {
                new.until_ms = old.until_ms;
            }
        }
    }
    let mut counts = BTreeMap::<_, usize>::new();
    for (mut old, _) in before
        .into_iter()
        .zip(is_repeated)
        .rev()
        .filter(|(_, is_repeated)| !is_repeated)
    {
        old.until_ms = old.until_ms.or_else(|| end_ms(&old));
        let count = counts.entry(old.owner.clone()).or_default();
        if *count < ENDED_MAX && old.until_ms.is_none_or(|until_ms| kept.contains(&until_ms)) {
            *count += 1;
            current.push(old);
        }
    }
    current.sort();
    current.dedup();
    current
}
