//! Passes the estimates of split and merged shards on to the shards that replace them.

use statemachine_rules::is_planted;

use super::{loads::scale, ownership::Resize, series::UNKNOWN, smoothing::Estimate};
use crate::{
    presence::{RangeLoad, Reports},
    record::{HashRange, Shard},
};

/// Updates one namespace's estimates, which are indexed by shard number. A reused number inherits only by its range.
pub(super) fn inherit(estimates: &mut [Estimate], resize: &Resize, reports: &Reports) {
    let entry_of = |shard: &Shard| reports.get(shard.owner.as_ref()?)?.ranges.as_ref()?.entry(shard);
    let mut children = vec![None::<Estimate>; resize.added.len()];
    for parent in &resize.removed {
        let (Some(range), Some(slot)) = (parent.range, estimates.get_mut(parent.id.index as usize)) else {
            continue;
        };
        let estimate = *slot;
        if !is_planted("reused-estimate") {
            *slot = UNKNOWN;
        }
        let octiles = entry_of(parent).and_then(|entry| entry.octiles);
        let first = resize.added.partition_point(|(child, _)| child.last < range.first);
        let overlapping = resize.added[first..]
            .iter()
            .take_while(|(child, _)| child.overlaps(range));
        for ((child, _), sum) in overlapping.zip(&mut children[first..]) {
            let so_far = sum.unwrap_or_default();
            *sum = Some(match so_far == UNKNOWN || estimate == UNKNOWN {
                true => UNKNOWN,
                false => add(so_far, part(estimate, fraction(range, *child, octiles))),
            });
        }
    }
    for ((_, index), estimate) in resize.added.iter().zip(children) {
        let slot = &mut estimates[*index as usize];
        if *slot == UNKNOWN || !is_planted("reused-estimate") {
            *slot = estimate.unwrap_or(UNKNOWN);
        }
    }
    for (before, readers) in &resize.readers_changed {
        let slot = &mut estimates[before.id.index as usize];
        if let Some(entry) = entry_of(before).filter(|entry| entry.load > 0 && *slot != UNKNOWN) {
            *slot = part(*slot, owners_fraction(entry, before.readers.len(), *readers));
        }
    }
}

/// Returns the fraction of a parent's load that falls into an overlapping range: by its octiles, or else by width.
fn fraction(parent: HashRange, child: HashRange, octiles: Option<[u64; 7]>) -> (u128, u128) {
    if let Some(octiles) = octiles {
        return (octiles.iter().filter(|hash| child.contains(**hash)).count() as u128, 7);
    }
    let overlap = HashRange {
        first: parent.first.max(child.first),
        last: parent.last.min(child.last),
    };
    (overlap.width(), parent.width())
}

/// Returns the factor by which an owner's load changes with the number of readers. Its writes stay.
fn owners_fraction(entry: &RangeLoad, before: usize, after: usize) -> (u128, u128) {
    let (before, after) = (before as u128 + 1, after as u128 + 1);
    let (reads, writes) = (entry.read_load, entry.load.saturating_sub(entry.read_load));
    (
        u128::from(writes) * after + u128::from(reads) * before,
        u128::from(entry.load) * after,
    )
}

fn part(estimate: Estimate, (numerator, denominator): (u128, u128)) -> Estimate {
    let part = |value| scale(value, numerator, denominator).min(UNKNOWN.recent - 1);
    Estimate {
        recent: part(estimate.recent),
        smoothed: part(estimate.smoothed),
    }
}

fn add(one: Estimate, other: Estimate) -> Estimate {
    Estimate {
        recent: one.recent.saturating_add(other.recent),
        smoothed: one.smoothed.saturating_add(other.smoothed),
    }
}
