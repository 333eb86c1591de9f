//! Rule 3: a change of leader is one unwatched period, for the whole mesh.
//!
//! Heartbeats are not replicated, so a new leader cannot know what its predecessor had not yet recorded. It does not
//! guess. It admits one period in which outages may be missing, and `mesh why` shows that period beside the outages.
//! The period moves no outage's start, so its margins can be wide.

use statemachine::{MeshState, RecordUnwatched, Stamp, is_planted, record::UnwatchedPeriod};

use crate::{
    merge::TOLERANCE_MS,
    outage::NOTABLE_MS,
    pass::{Input, Interruption, Watch},
};

/// The period begins this long before the first sign of trouble. That covers the time in which a leader notices a
/// silent owner, and the time for which its write may wait.
const MARGIN_MS: u64 = 20_000;
/// A node that was absent only knows the last commit, and short-lived leaders may have preceded that commit.
const ABSENT_MARGIN_MS: u64 = 60_000;

/// This leader's latest unwatched period.
#[derive(Debug)]
pub(crate) struct Period {
    pub times: UnwatchedPeriod,
    /// The first pass after the interruption.
    pub resumed: Stamp,
    /// The mesh time from which every owner has been confirmed, suspect or dead.
    owners_known_ms: Option<u64>,
    /// False if the period is not worth a commit.
    is_replicated: bool,
}

impl Period {
    /// Opens a period. It takes in this leader's `previous` one if they overlap, and a stored one that is still open.
    pub fn open(input: &Input<'_>, interruption: Interruption, previous: Option<&Self>) -> Self {
        let margin_ms = if interruption.was_absent {
            ABSENT_MARGIN_MS
        } else {
            MARGIN_MS
        };
        let mut times = UnwatchedPeriod {
            since_ms: interruption.lost_ms.saturating_sub(margin_ms),
            lost_ms: interruption.lost_ms,
            until_ms: None,
        };

        let stored = input.mesh.unwatched().map(|stored| stored.period);
        let unfinished = stored.filter(|stored| stored.until_ms.is_none());
        if let Some(unfinished) = unfinished {
            times.since_ms = times.since_ms.min(unfinished.since_ms);
            times.lost_ms = times.lost_ms.min(unfinished.lost_ms);
        }
        // The previous period may not have been committed.
        if let Some(Self { times: previous, .. }) = previous
            && previous.until_ms.is_none_or(|until_ms| until_ms >= times.since_ms)
        {
            times.since_ms = times.since_ms.min(previous.since_ms);
        }

        let has_something_to_miss = input.mesh.uses_heartbeats() || unfinished.is_some();
        Self {
            times,
            resumed: input.now,
            owners_known_ms: None,
            is_replicated: has_something_to_miss,
        }
    }

    /// Ends the period once the leader knows of all owners, and every outage is old enough for a warning of its own.
    pub fn advance(&mut self, now: Stamp, has_unconfirmed_owner: bool, has_outage: bool) {
        if !has_unconfirmed_owner {
            self.owners_known_ms.get_or_insert(now.mesh_time_ms);
        }
        if let Some(known_ms) = self.owners_known_ms
            && (!has_outage || now.mesh_time_ms >= known_ms + NOTABLE_MS)
            && !is_planted("endless-unwatched-period")
        {
            self.times.until_ms.get_or_insert(now.wall_ms);
        }
    }

    pub fn watch(&self) -> Watch {
        match (self.owners_known_ms, self.times.until_ms) {
            (None, _) => Watch::AwaitsOwners,
            (Some(_), None) => Watch::AwaitsOutages,
            (Some(_), Some(_)) => Watch::Complete,
        }
    }

    /// Returns true while owners still have time to find this leader. The period's warning covers their silence.
    pub fn excuses_silence(&self, mesh: &MeshState, now: Stamp) -> bool {
        let due_ms = self.resumed.mesh_time_ms + mesh.settings().presence_suspect_after_ms;
        self.owners_known_ms.is_none() && now.mesh_time_ms < due_ms
    }

    /// Returns true if a lease that expired at this time had no leader to renew it.
    pub fn explains_expiry(&self, at_ms: u64) -> bool {
        (self.times.since_ms..self.resumed.wall_ms + TOLERANCE_MS).contains(&at_ms)
    }

    /// Returns the command that replicates the period, unless the state has it already.
    pub fn write(&self, mesh: &MeshState) -> Option<RecordUnwatched> {
        let is_stored = mesh.unwatched().is_some_and(|stored| stored.period == self.times);
        (self.is_replicated && !is_stored).then_some(RecordUnwatched { period: self.times })
    }
}
