//! Collects the periods in which no leader watched the owners. They are the same for all keys.

use std::ops::RangeInclusive;

use proto::v1::key_timeline;
use statemachine::{
    Record, Revision,
    record::{Kind, Unwatched, UnwatchedPeriod},
};

use super::reader::{Reader, change_of, previous};
use crate::{Error, wire::convert};

/// Maximum number of versions that are read in each direction.
const VERSIONS_MAX: usize = 400;
/// A period begins a little before the last commit that precedes its first version. So the search for periods that
/// reach back ends this long after the time of the question.
const REACH_MS: u64 = 120_000;

/// Returns the periods that touch the times of `wanted`, oldest first. `at` is the revision at the end of those times.
pub(super) fn read(
    reader: &mut Reader<'_>,
    floor: Revision,
    at: Revision,
    wanted: RangeInclusive<u64>,
) -> Result<Vec<key_timeline::UnwatchedPeriod>, Error> {
    let mut versions = read_earlier(reader, floor, at, *wanted.start())?;
    versions.extend(read_later(reader.renew(), at, *wanted.end())?);

    let mut periods = join(versions);
    periods.retain(|one| one.since_ms <= *wanted.end() && end_ms(one) >= *wanted.start());
    let messages = periods.into_iter().map(|one| key_timeline::UnwatchedPeriod {
        since: Some(convert::time(one.since_ms)),
        until: one.until_ms.map(convert::time),
    });
    Ok(messages.collect())
}

fn end_ms(period: &UnwatchedPeriod) -> u64 {
    period.until_ms.unwrap_or(u64::MAX)
}

fn period_of(record: Option<&Record>) -> Option<UnwatchedPeriod> {
    match record? {
        Record::Unwatched(record) => Some(record.period),
        _ => None,
    }
}

/// Returns the versions up to a revision, oldest first. If they are too many, the oldest one reaches back to `from_ms`.
fn read_earlier(
    reader: &mut Reader<'_>,
    floor: Revision,
    mut at: Revision,
    from_ms: u64,
) -> Result<Vec<UnwatchedPeriod>, Error> {
    let mut versions = Vec::new();
    while let Some(Record::Unwatched(record)) = reader.record_at(Kind::Unwatched, Unwatched::ID, at)? {
        let mut period = record.period;
        let is_cut_off = versions.len() >= VERSIONS_MAX || reader.is_spent();
        if is_cut_off {
            period.since_ms = period.since_ms.min(from_ms);
        }
        versions.push(period);

        let changed = record.meta.changed.revision;
        if is_cut_off || changed <= floor || record.meta.changed_wall_ms < from_ms {
            break;
        }
        at = previous(changed);
    }
    versions.reverse();
    Ok(versions)
}

/// Returns the versions after a revision that may end a period of that time, or begin one before `to_ms`.
fn read_later(reader: &mut Reader<'_>, mut at: Revision, to_ms: u64) -> Result<Vec<UnwatchedPeriod>, Error> {
    let head = reader.view.position().revision;
    let mut versions = Vec::new();
    while versions.len() < VERSIONS_MAX
        && !reader.is_spent()
        && let Some(recorded) = reader.next_change(Kind::Unwatched, Unwatched::ID, at, head)?
    {
        let change = change_of(&recorded, Kind::Unwatched, Unwatched::ID);
        let period = change.and_then(|change| period_of(change.after.as_ref()));
        versions.extend(period);
        if period.is_none_or(|period| period.since_ms > to_ms + REACH_MS) {
            break;
        }
        at = recorded.unit.position.revision;
    }
    Ok(versions)
}

/// Joins the versions of the record, which are oldest first, into periods that do not overlap.
fn join(mut versions: Vec<UnwatchedPeriod>) -> Vec<UnwatchedPeriod> {
    // The next version continues an open one, and keeps its start.
    let last = versions.pop();
    versions.retain(|version| version.until_ms.is_some());
    versions.extend(last);

    versions.sort_by_key(|version| version.since_ms);
    versions.dedup_by(|next, period| {
        let overlaps = next.since_ms <= end_ms(period);
        if overlaps && end_ms(next) > end_ms(period) {
            period.until_ms = next.until_ms;
        }
        overlaps
    });
    versions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(since_ms: u64, until_ms: Option<u64>) -> UnwatchedPeriod {
        UnwatchedPeriod {
            since_ms,
            lost_ms: 0,
            until_ms,
        }
    }

    #[test]
    fn overlapping_periods_are_one_and_only_the_last_version_can_be_open() {
        let versions = vec![
            period(10, None),
            period(10, Some(40)),
            period(30, Some(55)),
            period(5, Some(60)),
            period(100, None),
            period(100, Some(130)),
            period(200, None),
        ];
        let joined = [period(5, Some(60)), period(100, Some(130)), period(200, None)];
        assert_eq!(join(versions), joined);
    }
}
