//! Stops processes in order before the lease ends, because after that another peer may own their keys, and they must be killed.

use std::time::Duration;

use super::{Machine, Phase, Reason};

/// Processes stop when this part of the lease is left.
const NOTICE_DIVISOR: u32 = 4;
/// A short lease must still outlast one heartbeat's interval and an election, so its processes get less notice.
const ELECTION_WITHIN: Duration = Duration::from_millis(2_500);
/// They get at least this part of it.
const NOTICE_DIVISOR_MAX: u32 = 10;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Standing {
    Held,
    Ending,
    /// A peer that has had no lease yet counts as one whose lease has ended.
    #[default]
    Ended,
}

#[derive(Default)]
pub(super) struct Lease {
    pub until: Duration,
    /// The time at which processes begin to stop.
    ending_from: Duration,
    /// The standing on which the machine has last acted.
    standing: Standing,
}

impl Lease {
    /// Takes the time that is left after a renewal for the lease's length. No process needs more notice than its time to `save`.
    pub fn set(&mut self, now: Duration, until: Duration, save: Duration) {
        // Two readings of one end differ a little, because each takes two clocks.
        if until.abs_diff(self.until) < Duration::from_millis(10) {
            return;
        }

        let length = until.saturating_sub(now);
        let notice = length
            .saturating_sub(ELECTION_WITHIN)
            .clamp(length / NOTICE_DIVISOR_MAX, length / NOTICE_DIVISOR);
        self.until = until;
        self.ending_from = until - notice.min(save);
    }

    pub fn allows_starts(&self) -> bool {
        self.standing == Standing::Held
    }

    pub fn next_deadline(&self) -> Option<Duration> {
        match self.standing {
            Standing::Held => Some(self.ending_from),
            Standing::Ending => Some(self.until),
            Standing::Ended => None,
        }
    }

    /// Returns the new standing, if it has changed.
    fn update(&mut self, now: Duration) -> Option<Standing> {
        let standing = if now >= self.until {
            Standing::Ended
        } else if now >= self.ending_from {
            Standing::Ending
        } else {
            Standing::Held
        };
        (std::mem::replace(&mut self.standing, standing) != standing).then_some(standing)
    }
}

impl<S: Ord + Clone> Machine<S> {
    pub(super) fn follow_lease(&mut self, now: Duration) {
        let reason = match self.lease.update(now) {
            Some(Standing::Ending) => Reason::LeaseEnding,
            Some(Standing::Ended) => Reason::Lost,
            Some(Standing::Held) | None => return,
        };

        // A queued run has nothing to stop, and gets no place until the lease is renewed.
        let leased = self.runs.of_subjects(..).filter(|(_, run)| run.needs_lease);
        let started = leased.filter(|(_, run)| run.phase != Phase::Queued);
        for id in Vec::from_iter(started.map(|(id, _)| id)) {
            self.begin_stop(now, id, reason);
        }
    }
}
