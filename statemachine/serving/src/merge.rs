//! Joins the observations of one pass with those of the last.

use std::collections::BTreeMap;

use statemachine::record::{Cause, Observation};

/// Two reports of one time differ by less than this, unless a clock has jumped.
pub(crate) const TOLERANCE_MS: u64 = 2_000;
/// An ended observation is kept for this time, so that it is written and its repetitions are recognised.
pub(crate) const ENDED_KEPT_MS: u64 = 30_000;
/// The most ended observations that are kept for one owner.
const ENDED_MAX: usize = 32;

/// Returns true if both describe one event.
fn is_repetition(old: &Observation, new: &Observation) -> bool {
    // A later leader would blame the control plane for any lease that expired before its time.
    let is_lease = |entry: &Observation| matches!(entry.cause, Cause::ControlPlaneDown | Cause::LeaseExpired);
    let has_same_cause = old.cause == new.cause || (is_lease(old) && is_lease(new));
    let has_same_start = old.since_ms.abs_diff(new.since_ms) < TOLERANCE_MS
        || (is_undated(new) && old.keys.is_empty() && old.is_certain == new.is_certain);

    has_same_cause
        && has_same_start
        && old.until_ms.is_none_or(|until_ms| new.since_ms < until_ms)
        && (new.keys.is_empty() || new.keys.iter().any(|(first, last)| old.touches(*first, *last)))
}

/// Returns true if a pass only sees that the observation applies, but not since when. The first such pass dates it.
fn is_undated(entry: &Observation) -> bool {
    let is_state = matches!(
        entry.cause,
        Cause::OwnerLeft | Cause::OwnerSilent | Cause::LeasesPaused | Cause::RolledBack
    );
    is_state && entry.keys.is_empty() && entry.until_ms.is_none()
}

/// Sorts ranges of hashes, and joins adjacent ones.
pub(crate) fn join_ranges(keys: &mut Vec<(u64, u64)>) {
    keys.sort_unstable();
    keys.dedup_by(|next, range| {
        let is_adjacent = next.0 <= range.1.saturating_add(1);
        if is_adjacent {
            range.1 = range.1.max(next.1);
        }
        is_adjacent
    });
}

/// Returns the parts of `keys` outside `others`. Both are sorted.
fn subtract(keys: &[(u64, u64)], others: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let mut rest = Vec::new();
    for &(first, last) in keys {
        let mut next = Some(first);
        let later = &others[others.partition_point(|other| other.1 < first)..];
        for other in later.iter().take_while(|other| other.0 <= last) {
            rest.extend(next.filter(|next| *next < other.0).map(|next| (next, other.0 - 1)));
            next = other.1.checked_add(1);
        }
        rest.extend(next.filter(|next| *next <= last).map(|next| (next, last)));
    }
    rest
}

/// Continues the sorted entries of the last pass. A repeated one keeps its times and words, so that it causes no write.
/// Any other entry ends now, as do the keys that a repeated one has lost. Entries that ended before `kept_from_ms` go.
pub(crate) fn merge(
    before: Vec<Observation>,
    mut current: Vec<Observation>,
    kept_from_ms: u64,
    now_ms: u64,
) -> Vec<Observation> {
    // The keys that are left of each repeated entry.
    let mut rests: Vec<Option<Vec<_>>> = vec![None; before.len()];
    for new in &mut current {
        let first = before.partition_point(|old| old.owner < new.owner);
        let same_owner = (first..)
            .zip(&before[first..])
            .take_while(|(_, old)| old.owner == new.owner);
        let repeated = same_owner.filter(|(_, old)| is_repetition(old, new));
        let distance = |(index, old): &(usize, &Observation)| {
            let is_other = (old.is_certain, old.keys.is_empty()) != (new.is_certain, new.keys.is_empty());
            (is_other, old.since_ms.abs_diff(new.since_ms), rests[*index].is_some())
        };
        if let Some((index, old)) = repeated.min_by_key(distance) {
            rests[index] = Some(match new.keys.is_empty() {
                true => Vec::new(),
                false => subtract(rests[index].as_ref().unwrap_or(&old.keys), &new.keys),
            });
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

    // An end in the far future is from the clock of another leader.
    let kept = kept_from_ms..=now_ms.saturating_add(ENDED_KEPT_MS);
    let mut counts = BTreeMap::<_, usize>::new();
    for (mut old, rest) in before.into_iter().zip(rests).rev() {
        match rest {
            Some(keys) if keys.is_empty() => continue,
            Some(keys) => old.keys = keys,
            None => {}
        }
        let until_ms = *old.until_ms.get_or_insert(now_ms);
        let count = counts.entry(old.owner.clone()).or_default();
        if *count < ENDED_MAX && kept.contains(&until_ms) {
            *count += 1;
            current.push(old);
        }
    }
    current.sort();
    current.dedup();
    current
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starting(keys: &[(u64, u64)], until_ms: Option<u64>) -> Observation {
        Observation {
            keys: keys.to_vec(),
            until_ms,
            ..Observation::new(Cause::Starting, 0)
        }
    }

    fn pass(before: &[Observation], current: &[Observation]) -> Vec<Observation> {
        merge(before.to_vec(), current.to_vec(), 0, 9_000)
    }

    #[test]
    fn keys_that_an_entry_loses_keep_their_past() {
        let fewer = [starting(&[(0, 1), (4, 5), (25, u64::MAX)], None)];
        let merged = pass(&[starting(&[(0, 9), (20, u64::MAX)], None)], &fewer);
        assert_eq!(
            merged,
            [fewer[0].clone(), starting(&[(2, 3), (6, 9), (20, 24)], Some(9_000))]
        );
        assert_eq!(pass(&merged, &fewer), merged);
    }

    #[test]
    fn overlapping_entries_each_continue_themselves() {
        let both = [starting(&[], None), starting(&[(0, 9)], None)];
        assert_eq!(pass(&both, &both), both);
    }
}
