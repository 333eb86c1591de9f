//! Follows each outage through changes of its owner and its cause, so that a restart does not reset its clock.
//! The clock belongs to keys, not to a shard: a merge does not pass it to keys that were served until then.
//!
//! ```text
//!            no pass sees it,                its owner has confirmed it,
//!            and it was long                 and any probation is over
//! Lasting ─────────────────────▶ Unproven ──────────────────────────────▶ Ended ──▶ forgotten after 5 s
//!    └──────────────────── no pass sees it, and it was short ─────────────▶
//! ```
//!
//! An `Unproven` outage returns to `Lasting` with any further trouble. An `Ended` one does so if a late report continues
//! it, or if a program fails again.
//!
//! The probation is a heuristic. A new process looks healthy until it fails too, so after repeated failures its keys stay
//! unserved until it has answered a request, or has lasted. The outage then ends at the time from which it looked healthy.

use std::collections::BTreeMap;

use statemachine::{
    is_planted,
    record::{Cause, HashRange, Observation, Observations, OutageStart, PastOutage},
};

use crate::{
    merge::join_ranges,
    outage::{GAP_MS, LONG_MS, NOTABLE_MS, Outage, State},
};

/// An owner that reports no trouble for this long has recovered from repeated failures.
const PROBATION_MS: u64 = 5_000;

/// The evidence that an owner serves a shard, which has looked served since some time.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Evidence {
    /// The owner has since sent a heartbeat that would have named any trouble. Also true if it sends no heartbeats.
    pub is_heard: bool,
    /// The owner has since reported a successful request.
    pub has_answered: bool,
}

/// A shard's outage according to this pass alone.
pub(crate) struct Sighting {
    pub range: HashRange,
    pub epoch: u64,
    pub outage: Outage,
}

impl Sighting {
    fn is_failure_of_program(&self) -> bool {
        let Outage { state, cause, .. } = self.outage;
        state == State::Unserved
            && matches!(
                cause,
                Cause::OwnerCrashed | Cause::CrashLoop | Cause::StartFailed | Cause::RequestsFail
            )
    }

    fn is_orderly_stop(&self) -> bool {
        matches!(self.outage.cause, Cause::Moving | Cause::OwnerLeft)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The last pass has seen the outage.
    Lasting,
    /// The keys have looked served since this time, but the evidence is missing.
    Unproven { served_ms: u64 },
    /// The keys have been served since this time.
    Ended { served_ms: u64 },
}

#[derive(Debug, Clone)]
struct Track {
    start: OutageStart,
    phase: Phase,
    /// The time from which the keys are known to have been unserved. `None` while they have only been uncertain.
    proven_ms: Option<u64>,
    /// The shard's epoch, while the outage is only an owner's orderly stop.
    stopping_epoch: Option<u64>,
    /// The shard's epoch at the last failure of an owner's program.
    failed_epoch: Option<u64>,
    /// The repeated failure that counts during the probation. It has no keys.
    relapse: Option<Observation>,
}

impl Track {
    fn new(sighting: &Sighting, keys: (u64, u64)) -> Self {
        Self {
            start: OutageStart {
                keys,
                since_ms: sighting.outage.since_ms,
                cause: sighting.outage.cause,
            },
            phase: Phase::Lasting,
            proven_ms: None,
            stopping_epoch: Some(sighting.epoch),
            failed_epoch: None,
            relapse: None,
        }
    }

    /// Returns true if a sighting is part of this outage.
    fn continues_in(&self, sighting: &Sighting, now_ms: u64) -> bool {
        match self.phase {
            // A rolling deploy can move a shard again before any pass has seen it served.
            Phase::Lasting => {
                let is_next_stop = self.stopping_epoch.is_some_and(|epoch| epoch != sighting.epoch);
                !(is_next_stop && sighting.is_orderly_stop() && now_ms < self.start.since_ms + NOTABLE_MS)
            }
            Phase::Unproven { .. } => true,
            Phase::Ended { served_ms } => {
                let Outage { since_ms, cause, .. } = sighting.outage;
                let is_adjacent = since_ms <= served_ms + GAP_MS && cause != Cause::Moving;
                is_adjacent || (sighting.is_failure_of_program() && self.failed_epoch.is_some())
            }
        }
    }

    /// Takes in a sighting of these keys, and returns to `Lasting`.
    fn see(&mut self, sighting: &Sighting, keys: (u64, u64), now_ms: u64) {
        self.start.keys = keys;
        self.update_relapse(sighting, now_ms);
        self.update_start(sighting, now_ms);

        self.phase = Phase::Lasting;
        if sighting.outage.state == State::Unserved {
            let since_ms = sighting.outage.since_ms;
            self.proven_ms = Some(self.proven_ms.unwrap_or(since_ms).min(since_ms));
        }
        if !sighting.is_orderly_stop() {
            self.stopping_epoch = None;
        }
        if sighting.is_failure_of_program() {
            self.failed_epoch = Some(sighting.epoch);
        }
    }

    fn update_start(&mut self, sighting: &Sighting, now_ms: u64) {
        let Outage { state, cause, .. } = sighting.outage;
        let start = &mut self.start;
        start.since_ms = start.since_ms.min(sighting.outage.since_ms);

        // Uncertain keys may have been served all the time, so only enough of it counts to keep the outage notable.
        if self.proven_ms.is_none() && state == State::Uncertain {
            start.since_ms = start.since_ms.max(now_ms.saturating_sub(NOTABLE_MS));
        }
        if self.proven_ms.is_none() || (start.cause.is_part_of_move() && !cause.is_part_of_move()) {
            start.cause = cause;
        }
    }

    /// Returns the start by which the outage is judged now.
    ///
    /// Earlier uncertainty keeps an outage notable, but must not make it critical. So the outage's age stands still
    /// until its proven part alone is notable.
    fn judged_start(&self, now_ms: u64) -> OutageStart {
        let latest_ms = self.proven_ms.unwrap_or(0).min(now_ms.saturating_sub(NOTABLE_MS));
        OutageStart {
            since_ms: self.start.since_ms.max(latest_ms),
            ..self.start
        }
    }

    fn update_relapse(&mut self, sighting: &Sighting, now_ms: u64) {
        let Outage { cause, since_ms, .. } = sighting.outage;
        let is_repeated = self
            .failed_epoch
            .is_some_and(|epoch| epoch != sighting.epoch || self.phase != Phase::Lasting);
        let repeated = match cause {
            _ if !sighting.is_failure_of_program() => None,
            Cause::CrashLoop | Cause::StartFailed => Some(cause),
            Cause::OwnerCrashed if is_repeated => Some(Cause::CrashLoop),
            _ => is_repeated.then_some(cause),
        };

        // A probation gives way to another trouble that has lasted. It also ends at a move, which would prolong it.
        let has_lasted = cause != Cause::OwnerCrashed && since_ms + PROBATION_MS <= now_ms;
        if has_lasted || (cause == Cause::Moving && self.phase != Phase::Lasting) {
            self.relapse.take_if(|old| old.cause != cause);
        }
        if let Some(cause) = repeated
            && self.relapse.as_ref().is_none_or(|old| cause < old.cause)
        {
            self.relapse = Some(Observation {
                note: sighting.outage.note.clone(),
                // The keys may have been only uncertain for most of that outage.
                ..Observation::new(cause, since_ms.max(now_ms.saturating_sub(PROBATION_MS)))
            });
        }
    }

    /// Returns the time from which the keys have looked served, in a pass that does not see the outage.
    fn served_ms(&self, now_ms: u64) -> u64 {
        match self.phase {
            Phase::Lasting => now_ms,
            Phase::Unproven { served_ms } | Phase::Ended { served_ms } => served_ms,
        }
    }

    /// Moves towards `Ended`, in a pass that does not see the outage. Returns the relapse if its probation ends now.
    fn recover(&mut self, evidence: Evidence, now_ms: u64) -> Option<Observation> {
        let served_ms = self.served_ms(now_ms);
        let has_recovered = match self.relapse.as_ref().map(|relapse| relapse.cause) {
            // An owner that cannot start one shard still answers for its others, but reports that start until it works.
            Some(Cause::StartFailed) => evidence.is_heard,
            Some(_) | None => evidence.has_answered,
        };
        if has_recovered {
            self.failed_epoch = None;
        }
        let ended = self
            .relapse
            .take_if(|_| has_recovered || now_ms >= served_ms + PROBATION_MS);

        let is_short = served_ms < self.start.since_ms + NOTABLE_MS;
        let is_proven = is_short || evidence.is_heard || matches!(self.phase, Phase::Ended { .. });
        self.phase = if is_proven && self.relapse.is_none() {
            Phase::Ended { served_ms }
        } else {
            Phase::Unproven { served_ms }
        };
        ended.map(|relapse| Observation {
            until_ms: Some(served_ms),
            ..relapse
        })
    }
}

/// The outages of one namespace, by their last hash.
#[derive(Debug, Default)]
pub(crate) struct Tracks(BTreeMap<u64, Track>);

impl Tracks {
    /// Continues the clocks of the outages that an earlier leader has stored. They may have ended from `lost_ms` on.
    pub fn inherit(stored: &Observations, lost_ms: u64) -> Self {
        let tracks = stored.starts.iter().map(|start| {
            let (first, last) = start.keys;
            let mut relapses = stored.entries.iter().filter(|entry| is_relapse(entry));
            let has_failed = relapses.any(|entry| entry.is_certain && entry.touches(first, last));
            let track = Track {
                start: *start,
                phase: Phase::Unproven { served_ms: lost_ms },
                proven_ms: Some(start.since_ms),
                stopping_epoch: None,
                // Any further failure is a repeated one.
                failed_epoch: has_failed.then_some(0),
                relapse: None,
            };
            (last, track)
        });
        Self(tracks.collect())
    }

    /// Keeps only the clocks of the outages, as a new leader would. They may have ended from `lost_ms` on.
    pub fn interrupt(&mut self, lost_ms: u64) {
        for track in self.0.values_mut() {
            track.relapse = None;
            if track.phase == Phase::Lasting {
                track.phase = Phase::Unproven { served_ms: lost_ms };
            }
        }
    }

    /// Returns true if no outage lasts, and none has just ended.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Moves all times, so that they follow a jump of the clock.
    pub fn shift(&mut self, shift: impl Fn(&mut u64)) {
        for track in self.0.values_mut() {
            shift(&mut track.start.since_ms);
            track.proven_ms.iter_mut().for_each(&shift);
            if let Phase::Unproven { served_ms } | Phase::Ended { served_ms } = &mut track.phase {
                shift(served_ms);
            }
            if let Some(relapse) = &mut track.relapse {
                shift(&mut relapse.since_ms);
            }
        }
    }

    /// Returns the first track that has any of these keys.
    fn overlapping(&self, (first, last): (u64, u64)) -> Option<&Track> {
        let (_, track) = self.0.range(first..).next()?;
        (track.start.keys.0 <= last).then_some(track)
    }

    /// Returns the first part of these keys that has one track or none: its last hash, and that track.
    fn first_part(&self, (first, last): (u64, u64)) -> (u64, Option<&Track>) {
        match self.overlapping((first, last)) {
            Some(track) if track.start.keys.0 <= first => (track.start.keys.1.min(last), Some(track)),
            Some(later) => (later.start.keys.0 - 1, None),
            None => (last, None),
        }
    }

    /// Updates the starts and the last outage of `observed`, and returns the repeated failures.
    ///
    /// `evidence` takes a hash, and the time from which that hash has looked served.
    pub fn advance(
        &mut self,
        sightings: &[Sighting],
        observed: &mut Observations,
        evidence: impl Fn(u64, u64) -> Evidence,
        now_ms: u64,
    ) -> Vec<Observation> {
        if is_planted("restarted-outage-clock") {
            return Vec::new();
        }
        let before = std::mem::take(self);
        for sighting in sightings {
            self.follow(&before, sighting, now_ms);
        }

        let mut relapses = Vec::new();
        for (last, mut track) in before.0 {
            let OutageStart { keys, since_ms, cause } = track.start;
            if self.overlapping(keys).is_some() {
                continue;
            }

            let until_ms = track.served_ms(now_ms);
            if let Some(ended) = track.recover(evidence(last, until_ms), now_ms) {
                add_keys(&mut relapses, &ended, keys);
            }
            let has_ended = matches!(track.phase, Phase::Ended { .. });
            if has_ended && track.proven_ms.is_some() {
                let past = PastOutage {
                    cause,
                    since_ms,
                    until_ms,
                };
                remember(&mut observed.last_outage, past);
            }
            if !has_ended || now_ms < until_ms + PROBATION_MS {
                self.0.insert(last, track);
            }
        }

        observed.starts.clear();
        for track in self.0.values().filter(|one| !matches!(one.phase, Phase::Ended { .. })) {
            add_start(&mut observed.starts, track.judged_start(now_ms));
            if let Some(relapse) = &track.relapse {
                add_keys(&mut relapses, relapse, track.start.keys);
            }
        }
        relapses.iter_mut().for_each(|entry| join_ranges(&mut entry.keys));
        relapses
    }

    /// Adds the tracks of a sighting. Each part of its keys continues its track of the last pass, or gets a new one.
    fn follow(&mut self, before: &Self, sighting: &Sighting, now_ms: u64) {
        let HashRange { mut first, last } = sighting.range;
        loop {
            let (part_last, earlier) = before.first_part((first, last));
            let keys = (first, part_last);
            let continued = earlier.filter(|track| track.continues_in(sighting, now_ms));
            let mut track = continued.cloned().unwrap_or_else(|| Track::new(sighting, keys));
            track.see(sighting, keys, now_ms);
            self.0.insert(part_last, track);

            if part_last == last {
                return;
            }
            first = part_last + 1;
        }
    }
}

/// Returns true for the observations that [`Tracks::advance`] returns.
pub(crate) fn is_relapse(entry: &Observation) -> bool {
    entry.owner.is_none() && !entry.keys.is_empty() && entry.cause != Cause::LeasesPaused
}

/// Remembers a long outage, unless a later one is known. Outages that overlap are one.
pub(crate) fn remember(last: &mut Option<PastOutage>, new: PastOutage) {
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
