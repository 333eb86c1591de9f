//! Follows each outage through changes of its owner and its cause, so that a restart does not reset its clock.
//!
//! A new process looks healthy until it fails too. After repeated failures, its keys therefore stay unserved until it
//! has proven itself. The outage then ends at the time from which it looked healthy.

use std::collections::BTreeMap;

use statemachine_rules::is_planted;

use super::{
    merge::join_ranges,
    outage::{GAP_MS, LONG_MS, NOTABLE_MS, Outage, State},
};
use crate::record::{Cause, HashRange, Observation, Observations, OutageStart, PastOutage};

/// An owner that reports no trouble for this long has recovered.
const PROBATION_MS: u64 = 5_000;
/// After this time without an owner, the next one must confirm its start. That doubt then shares a write with the
/// outage's start.
const DOUBT_AFTER_MS: u64 = 8_000;

/// The evidence that an owner serves a shard that has looked served since some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    Missing,
    /// It has sent a heartbeat that would have named a slow start, or none can be expected.
    Heartbeat,
    /// It has reported a successful request.
    Success,
}

/// Returns the observation that an owner has not confirmed its start.
fn doubt(since_ms: u64) -> Observation {
    Observation {
        is_certain: false,
        ..Observation::new(Cause::Starting, since_ms)
    }
}

#[derive(Debug, Clone)]
struct Track {
    start: OutageStart,
    was_unserved: bool,
    /// The time from which the keys have looked served.
    served_ms: Option<u64>,
    /// The shard's epoch, while the outage is only an owner's orderly stop.
    stopping_epoch: Option<u64>,
    /// The shard's epoch at the last failure of an owner's program.
    failed_epoch: Option<u64>,
    /// The repeated failure or the doubt that counts until an owner has proven itself. It has no keys.
    relapse: Option<Observation>,
}

/// The outages of one namespace, by their last hash.
#[derive(Debug, Default)]
pub(super) struct Tracks(BTreeMap<u64, Track>);

/// A shard's outage according to this pass alone.
pub(super) struct Sighting {
    pub range: HashRange,
    pub epoch: u64,
    pub outage: Outage,
    /// True if it may have begun earlier, while no leader watched.
    pub may_be_older: bool,
}

/// Returns true for the observations that [`Tracks::advance`] returns.
pub(super) fn is_relapse(entry: &Observation) -> bool {
    entry.owner.is_none() && !entry.keys.is_empty()
}

/// Remembers a long outage, unless a later one is known. Outages that overlap are one.
pub(super) fn remember(last: &mut Option<PastOutage>, new: PastOutage) {
    if new.until_ms.saturating_sub(new.since_ms) < LONG_MS {
        return;
    }
    *last = Some(match *last {
        Some(old) if new.until_ms < old.since_ms => old,
        Some(old) if new.since_ms <= old.until_ms => PastOutage {
            until_ms: old.until_ms.max(new.until_ms),
            ..if new.since_ms < old.since_ms { new } else { old }
        },
        Some(_) | None => new,
    });
}

impl Track {
    fn new(start: OutageStart) -> Self {
        Self {
            start,
            was_unserved: false,
            served_ms: None,
            stopping_epoch: None,
            failed_epoch: None,
            relapse: None,
        }
    }

    /// A doubt ends only with evidence.
    fn is_over(&self, now_ms: u64) -> bool {
        self.relapse.as_ref().is_none_or(|relapse| relapse.is_certain)
            && self
                .served_ms
                .is_some_and(|served_ms| now_ms >= served_ms + PROBATION_MS)
    }

    fn next(before: Option<&Self>, sighting: Sighting, now_ms: u64) -> Self {
        let Sighting {
            range,
            epoch,
            outage,
            may_be_older,
        } = sighting;
        let Outage { cause, since_ms, .. } = outage;
        let start = OutageStart {
            keys: (range.first, range.last),
            since_ms,
            cause,
        };
        let is_failure = matches!(
            cause,
            Cause::OwnerCrashed | Cause::CrashLoop | Cause::StartFailed | Cause::RequestsFail
        );
        let continues = |before: &&Self| {
            before
                .served_ms
                .is_none_or(|served_ms| since_ms <= served_ms + GAP_MS && cause != Cause::Moving)
                || before.relapse.is_some()
                || (is_failure && before.failed_epoch.is_some())
        };
        // A rolling deploy can move a shard again before any pass has seen it served.
        let is_stop = matches!(cause, Cause::Moving | Cause::OwnerLeft);
        let is_next_stop = |before: &Self| {
            is_stop
                && before.stopping_epoch.is_some_and(|stopping| stopping != epoch)
                && now_ms < before.start.since_ms + NOTABLE_MS
        };
        let mut track = before
            .filter(|before| !before.is_over(now_ms) && !is_next_stop(before))
            .filter(continues)
            .cloned()
            .unwrap_or_else(|| Self {
                stopping_epoch: Some(epoch),
                ..Self::new(start)
            });
        track.stopping_epoch.take_if(|_| !is_stop);
        let is_repeated = track
            .failed_epoch
            .is_some_and(|failed| failed != epoch || track.served_ms.is_some());
        let relapse = match cause {
            Cause::CrashLoop | Cause::StartFailed => Some(cause),
            Cause::OwnerCrashed if is_repeated => Some(Cause::CrashLoop),
            Cause::RequestsFail if is_repeated => Some(cause),
            _ => None,
        };
        // An owner that has lasted may have another trouble.
        if cause != Cause::OwnerCrashed && since_ms + PROBATION_MS <= now_ms {
            track.relapse.take_if(|old| old.is_certain && old.cause != cause);
        }
        match cause {
            Cause::OwnerCrashed | Cause::OwnerLeft | Cause::OwnerSilent | Cause::LeasesPaused | Cause::Moving
                if may_be_older || track.start.since_ms + DOUBT_AFTER_MS <= now_ms =>
            {
                track.relapse.get_or_insert_with(|| doubt(now_ms));
            }
            // A longer start is reported until its end.
            Cause::Starting if now_ms < since_ms + PROBATION_MS => {}
            _ => drop(track.relapse.take_if(|old| !old.is_certain)),
        }
        if !track.was_unserved && outage.may_end_doubt(track.start.cause) {
            track.start = start;
        }
        if let Some(cause) = relapse.filter(|cause| track.relapse.as_ref().is_none_or(|old| *cause < old.cause)) {
            track.relapse = Some(Observation {
                note: outage.note,
                // The outage's earlier part may have been only a doubt.
                ..Observation::new(cause, since_ms.max(now_ms.saturating_sub(PROBATION_MS)))
            });
        }
        // Reported times vary a little with each heartbeat.
        if since_ms + GAP_MS < track.start.since_ms {
            let cause = if cause.is_part_of_move() {
                track.start.cause
            } else {
                cause
            };
            track.start = OutageStart { cause, ..start };
        }
        if track.start.cause.is_part_of_move() && !cause.is_part_of_move() {
            track.start.cause = cause;
        }
        // A merge may have added keys that were served until now.
        let has_grown = range.first < track.start.keys.0 || range.last > track.start.keys.1;
        if let Some(relapse) = track.relapse.as_mut().filter(|_| has_grown) {
            relapse.since_ms = now_ms;
        }
        track.start.keys = start.keys;
        track.was_unserved |= outage.state == State::Unserved;
        track.served_ms = None;
        track.failed_epoch = is_failure.then_some(epoch).or(track.failed_epoch);
        track
    }
}

impl Tracks {
    /// Continues the outages that an earlier leader has stored. Their latest causes may be missing, so only their
    /// owners can end them.
    ///
    /// `alive_ms` returns the time from which a hash has had its live owner.
    pub fn inherit(stored: &Observations, alive_ms: impl Fn(u64) -> Option<u64>, now_ms: u64) -> Self {
        let track = |start: &OutageStart| {
            let (first, last) = start.keys;
            let running = stored
                .entries
                .iter()
                .filter(|one| one.until_ms.is_none() && one.touches(first, last));
            let relapse = running.clone().find(|one| is_relapse(one)).map(|one| Observation {
                keys: Vec::new(),
                ..one.clone()
            });
            let is_obstructed = running
                .clone()
                .any(|one| matches!(one.cause, Cause::Starting | Cause::RequestsFail) && !is_relapse(one));
            let is_on_probation = relapse.is_some() && !is_obstructed;
            // A later heartbeat does not tell when an unconfirmed start has ended.
            let is_doubt = relapse.as_ref().is_some_and(|one| !one.is_certain);
            let served_ms = alive_ms(first).map(|alive_ms| if is_doubt { now_ms } else { alive_ms });
            let track = Track {
                served_ms: served_ms.filter(|_| is_on_probation),
                relapse: relapse.or_else(|| Some(doubt(now_ms))),
                ..Track::new(*start)
            };
            (last, track)
        };
        Self(stored.starts.iter().map(track).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the earliest start of the lasting outages that were more than a doubt.
    pub fn unserved_since_ms(&self) -> Option<u64> {
        let certain = self
            .0
            .values()
            .filter(|one| one.was_unserved && one.served_ms.is_none());
        certain.map(|one| one.start.since_ms).min()
    }

    /// Returns all times, so that they can follow a jump of the clock.
    pub fn times_mut(&mut self) -> impl Iterator<Item = &mut u64> {
        self.0.values_mut().flat_map(|track| {
            let relapse_ms = track.relapse.as_mut().map(|relapse| &mut relapse.since_ms);
            [Some(&mut track.start.since_ms), track.served_ms.as_mut(), relapse_ms]
                .into_iter()
                .flatten()
        })
    }

    fn overlapping(&self, (first, last): (u64, u64)) -> Option<&Track> {
        let (_, track) = self.0.range(first..).next()?;
        (track.start.keys.0 <= last).then_some(track)
    }

    /// Updates the starts and the last outage of `observed`, and returns the repeated failures.
    ///
    /// `evidence` takes a hash, and the time from which it has looked served. Without a time, it judges only its start.
    pub fn advance(
        &mut self,
        sightings: Vec<Sighting>,
        observed: &mut Observations,
        evidence: impl Fn(u64, Option<u64>) -> Evidence,
        now_ms: u64,
    ) -> Vec<Observation> {
        if is_planted("restarted-outage-clock") {
            return Vec::new();
        }
        let before = std::mem::take(self);
        for sighting in sightings.into_iter().filter(|one| !one.outage.is_of_single_keys()) {
            let HashRange { first, last } = sighting.range;
            let track = before.overlapping((first, last));
            // Neither an ordinary move nor the wait for a first heartbeat begins a probation anew.
            let is_harmless = matches!(
                (sighting.outage.cause, sighting.outage.state),
                (Cause::Moving, _) | (Cause::ControlPlaneDown, State::Uncertain)
            );
            if is_harmless && track.is_some_and(|one| one.served_ms.is_some() && one.relapse.is_some()) {
                continue;
            }
            self.0.insert(last, Track::next(track, sighting, now_ms));
        }
        let mut relapses = Vec::new();
        for (last, mut track) in before.0 {
            let OutageStart { keys, since_ms, cause } = track.start;
            if self.overlapping(keys).is_some() && !track.is_over(now_ms) {
                continue;
            }
            let until_ms = *track.served_ms.get_or_insert(now_ms);
            let is_over = track.is_over(now_ms);
            let relapse = track.relapse.as_ref().map(|one| one.cause);
            // An owner that cannot start one shard still answers for its others, but reports that until it can.
            let is_of_start = relapse == Some(Cause::StartFailed);
            let evidence = evidence(last, (!is_of_start).then_some(until_ms));
            let has_recovered = evidence == Evidence::Success || (is_of_start && evidence == Evidence::Heartbeat);
            if is_over || has_recovered || (relapse == Some(Cause::Starting) && evidence == Evidence::Heartbeat) {
                track.failed_epoch.take_if(|_| has_recovered);
                if let Some(relapse) = track.relapse.take() {
                    add_keys(
                        &mut relapses,
                        &Observation {
                            until_ms: Some(until_ms),
                            ..relapse
                        },
                        keys,
                    );
                }
            }
            if track.was_unserved && track.relapse.is_none() {
                remember(
                    &mut observed.last_outage,
                    PastOutage {
                        cause,
                        since_ms,
                        until_ms,
                    },
                );
            }
            self.0.extend((!is_over).then_some((last, track)));
        }
        observed.starts.clear();
        for track in self
            .0
            .values()
            .filter(|track| track.served_ms.is_none() || track.relapse.is_some())
        {
            add_start(&mut observed.starts, track.start);
            if let Some(relapse) = &track.relapse {
                add_keys(&mut relapses, relapse, track.start.keys);
            }
        }
        relapses.iter_mut().for_each(|entry| join_ranges(&mut entry.keys));
        relapses
    }
}

fn add_start(starts: &mut Vec<OutageStart>, new: OutageStart) {
    match starts.last_mut() {
        Some(last) if (last.keys.1.checked_add(1), last.since_ms) == (Some(new.keys.0), new.since_ms) => {
            last.keys.1 = new.keys.1
        }
        Some(_) | None => starts.push(new),
    }
}

/// Adds keys to the equal entry. Every shard reads all these entries, so beyond a limit any with the cause will do.
fn add_keys(entries: &mut Vec<Observation>, new: &Observation, keys: (u64, u64)) {
    let is_full = entries.len() >= Observations::ENTRIES_MAX / 2;
    let is_like = |one: &Observation| (one.cause, one.until_ms.is_some()) == (new.cause, new.until_ms.is_some());
    let is_equal = |one: &Observation| {
        is_like(one) && (one.since_ms, one.until_ms, &one.note) == (new.since_ms, new.until_ms, &new.note)
    };
    let index = entries.iter().position(is_equal);
    match index.or_else(|| entries.iter().position(is_like).filter(|_| is_full)) {
        Some(index) => entries[index].keys.push(keys),
        None => entries.push(Observation {
            keys: vec![keys],
            ..new.clone()
        }),
    }
}
