//! Replays [`statemachine::serving`] over a key's records, and joins the results into intervals.

use proto::v1::key_timeline;
use statemachine::{
    record::{Cause, Observations},
    serving::{Outage, State},
};

use super::records::Records;
use crate::wire::convert;

/// Maximum number of causes that are shown after an outage's first.
const LATER_CAUSES_MAX: usize = 64;
/// Up to this number, short repetitions are shown too.
const FEW_CAUSES_MAX: usize = 16;
/// A shorter change is part of every round of a crash loop.
const CHANGE_MIN_MS: u64 = 3_000;
/// That time doubles until few enough causes are left. After so many steps it exceeds a month.
const DOUBLINGS_MAX: u32 = 21;
/// A shorter doubt is part of every move.
const DOUBT_MIN_MS: u64 = 1_000;
/// An owner that crashes this soon after an outage has not ended it.
const RELAPSE_MS: u64 = 1_000;

/// A key's records, from a time until the next step.
pub(super) struct Step {
    pub(super) at_ms: u64,
    pub(super) records: Records,
}

impl Step {
    pub(super) fn starts_in_outage(&self, observed: &Observations) -> bool {
        self.records
            .facts(observed)
            .is_some_and(|facts| facts.outage(self.at_ms).is_some())
    }
}

/// An unbroken time without known service. A stop on purpose is an interval of its own.
pub(super) struct Interval {
    pub(super) first: Outage,
    /// Each has its own start.
    later: Vec<Outage>,
    pub(super) until_ms: Option<u64>,
}

impl Interval {
    fn causes(&self) -> impl DoubleEndedIterator<Item = &Outage> {
        std::iter::once(&self.first).chain(&self.later)
    }

    /// Returns the state and the cause at a time within the interval, with the interval's start.
    pub(super) fn at(&self, at_ms: u64) -> Option<Outage> {
        let cause = self.causes().rfind(|cause| cause.since_ms <= at_ms)?;
        self.until_ms.is_none_or(|until_ms| at_ms < until_ms).then(|| Outage {
            since_ms: self.first.since_ms,
            ..cause.clone()
        })
    }

    pub(super) fn has_too_many_causes(&self) -> bool {
        self.later.len() > FEW_CAUSES_MAX
    }

    /// Returns the first time of each later cause, and each change that lasted. A wrong state misleads more than a wrong cause.
    fn lasting_changes(&self, cause_min_ms: u64) -> Vec<&Outage> {
        let state_min_ms = CHANGE_MIN_MS.max(cause_min_ms / 4);
        let (mut shown, mut rest) = (Vec::<&Outage>::new(), self.later.as_slice());
        let end_ms = |after: Option<&Outage>| after.map(|one| one.since_ms).or(self.until_ms).unwrap_or(u64::MAX);
        for run in self.later.chunk_by(|one, next| one.state == next.state) {
            let run_end_ms = end_ms(rest.get(run.len()));
            for next in run {
                rest = &rest[1..];
                let is_change = shown.last().is_none_or(|last| match last.state == next.state {
                    true => last.cause != next.cause && end_ms(rest.first()) >= next.since_ms + cause_min_ms,
                    false => run_end_ms >= next.since_ms + state_min_ms,
                });
                let is_like = |one: &&Outage| (one.state, one.cause) == (next.state, next.cause);
                if shown.len() <= LATER_CAUSES_MAX && (is_change || !shown.iter().any(is_like)) {
                    shown.push(next);
                }
            }
        }
        shown
    }

    /// Converts the interval. If it has too many causes, the shortest repetitions count as the cause before them.
    pub(super) fn to_message(&self) -> key_timeline::Outage {
        let mut shown = match self.has_too_many_causes() {
            true => self.lasting_changes(CHANGE_MIN_MS),
            false => Vec::from_iter(&self.later),
        };
        for doublings in 1..DOUBLINGS_MAX {
            if shown.len() > LATER_CAUSES_MAX {
                shown = self.lasting_changes(CHANGE_MIN_MS << doublings);
            }
        }
        shown.truncate(LATER_CAUSES_MAX);
        key_timeline::Outage {
            serving: Some(convert::serving(Some(&self.first))),
            until: self.until_ms.map(convert::time),
            later_causes: shown.into_iter().map(Some).map(convert::serving).collect(),
        }
    }
}

/// Returns the intervals of steps that are in order of time, up to `end_ms`.
pub(super) fn replay(steps: &[Step], observed: &Observations, end_ms: u64) -> Vec<Interval> {
    let (mut intervals, mut owned_ms) = (Vec::new(), 0);
    let owner = |step: &Step| step.records.shard.as_ref().map(|shard| shard.owner.clone());
    for (index, step) in steps.iter().enumerate().take_while(|(_, step)| step.at_ms <= end_ms) {
        if index > 0 && owner(&steps[index - 1]) != owner(step) {
            owned_ms = step.at_ms;
        }
        let next_ms = steps.get(index + 1).map_or(u64::MAX, |next| next.at_ms);
        let facts = step.records.facts(observed);
        let mut times = facts.map(|facts| facts.turning_points()).unwrap_or_default();
        times.retain(|at_ms| step.at_ms < *at_ms && *at_ms < next_ms && *at_ms <= end_ms);
        for at_ms in std::iter::once(step.at_ms).chain(times) {
            // An owner's trouble may be dated back, but not to the time of another owner.
            let outage = facts.and_then(|facts| facts.outage(at_ms)).map(|outage| Outage {
                since_ms: outage.since_ms.max(owned_ms),
                ..outage
            });
            extend(&mut intervals, at_ms, outage);
        }
    }
    intervals.retain(|one| {
        let is_long = one
            .until_ms
            .is_none_or(|until_ms| until_ms >= one.first.since_ms + DOUBT_MIN_MS);
        is_long || one.causes().any(|cause| cause.state != State::Uncertain)
    });
    intervals
}

/// Adds the result that holds from `at_ms` on.
fn extend(intervals: &mut Vec<Interval>, at_ms: u64, outage: Option<Outage>) {
    let ended_ms = intervals
        .last_mut()
        .map_or(0, |last| *last.until_ms.get_or_insert(at_ms));
    let Some(mut outage) = outage else { return };
    outage.since_ms = outage.since_ms.max(ended_ms);
    let is_stopped = |one: &Outage| one.state == State::Stopped;
    let is_relapse = outage.cause == Cause::CrashLoop && outage.since_ms <= ended_ms + RELAPSE_MS;
    let is_adjacent = outage.since_ms == ended_ms || is_relapse;
    match intervals.last_mut() {
        Some(last) if is_adjacent && is_stopped(&last.first) == is_stopped(&outage) => {
            last.until_ms = None;
            let latest = last.later.last().unwrap_or(&last.first);
            if (latest.state, latest.cause, &latest.peer) != (outage.state, outage.cause, &outage.peer) {
                last.later.push(outage);
            }
        }
        Some(_) | None => intervals.push(Interval {
            first: outage,
            later: Vec::new(),
            until_ms: None,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the starts of the later causes that are shown, in seconds.
    fn shown(causes: impl Iterator<Item = (u64, State, Cause)>, until: u64) -> Vec<i64> {
        let mut intervals = Vec::new();
        for (second, state, cause) in causes {
            let outage = Outage {
                state,
                cause,
                since_ms: second * 1_000,
                peer: None,
                note: String::new(),
            };
            extend(&mut intervals, outage.since_ms, Some(outage));
        }
        extend(&mut intervals, until * 1_000, None);
        let shown = intervals[0].to_message().later_causes;
        Vec::from_iter(shown.iter().map(|one| one.since.unwrap().seconds))
    }

    #[test]
    fn long_doubt_is_not_shown_as_the_outage_before_it_when_causes_are_left_out() {
        let states = (0..=40).zip([State::Uncertain, State::Unserved].into_iter().cycle());
        let causes = states.map(|(second, state)| match second {
            39 => (second, state, Cause::CrashLoop),
            _ => (second, state, Cause::Starting),
        });
        assert_eq!(shown(causes, 90), [1, 2, 39, 40]);
    }

    #[test]
    fn cause_that_returns_for_long_is_shown_after_any_number_of_short_ones() {
        for step in [1, 3] {
            let starts = (0..=80).map(|index| index * step).chain([300, 400]);
            let causes = starts.zip([Cause::LeasesPaused, Cause::ControlPlaneDown].into_iter().cycle());
            let shown = shown(causes.map(|(second, cause)| (second, State::Unserved, cause)), 500);
            assert_eq!(shown[2..], [300, 400]);
        }
    }

    #[test]
    fn outage_of_ten_minutes_shows_each_change_of_ten_seconds() {
        let states = (0..60).zip([State::Uncertain, State::Unserved].into_iter().cycle());
        let causes = states.map(|(index, state)| (index * 10, state, Cause::ControlPlaneDown));
        assert_eq!(shown(causes, 600).len(), 59);
    }
}
