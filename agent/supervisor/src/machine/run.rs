//! One life of a subject's process.
//!
//! ```text
//!          a place                        a turn             healthy
//! Queued ---------> Preparing --> Prepared ------> Starting ---------> Running
//!    |                  |            |                |                   |
//!    |                  +------------+----------------+-------------------+  a stop begins
//!    |                                                                    v
//!    |         its last changes           the process           Draining: its requests end
//!    v         are stored                 has exited                      |
//!  ended <-------------------- Finishing <----------- Exiting <-----------+  the stop signal
//! ```
//!
//! A process that exits by itself leads to `Finishing` from any phase.

use std::time::Duration;

use super::{Failure, Reason, Unsaved};

/// A process that takes longer to start lets the next one begin.
const TURN_MAX: Duration = Duration::from_secs(1);
/// A run that needs longer to prepare, to start or to stop is no longer expected to give its place back soon.
pub(super) const SLOW_AFTER: Duration = Duration::from_secs(5);
/// A process that has run this long ends its subject's series of failures.
const STABLE_AFTER: Duration = Duration::from_secs(15);

/// The number of a run. A later run has a higher one.
pub(crate) type RunId = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Queued,
    Preparing,
    Prepared,
    Starting {
        has_turn: bool,
    },
    Running,
    /// New requests wait, and the running ones may finish until a time.
    Draining {
        until: Duration,
    },
    /// It has no time for a kill once it has been killed.
    Exiting {
        kill_at: Option<Duration>,
    },
    Finishing,
}

/// The groups of runs that the machine counts, or takes the first of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Queued,
    /// It is prepared, and a request waits for it.
    Requested,
    /// It is prepared, and no request waits for it.
    Unrequested,
    InTurn,
    /// It is preparing, or is starting after the end of its turn.
    Underway,
    Busy,
    Idle,
    Stopping,
    /// It has no process and no place.
    Reserved,
}

impl Stage {
    pub const COUNT: usize = Self::Reserved as usize + 1;
}

/// The stop that has begun for a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stop {
    pub reason: Reason,
    pub since: Duration,
    pub has_signalled: bool,
    /// True once the run has been abandoned.
    pub is_lost: bool,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "these facts are independent of the phase")]
pub(crate) struct Run<S> {
    pub subject: S,
    pub phase: Phase,
    pub began: Duration,
    /// The start of the phase.
    since: Duration,
    /// The requests and streams that the process has now.
    pub open_requests: usize,
    pub total_requests: u64,
    /// The requests that wait for the run to become healthy, or to end.
    pub waiters: usize,
    /// The end of the last request, or else the time at which the process became healthy.
    pub(super) last_used: Duration,
    /// The time at which the process became healthy.
    pub(super) served_since: Option<Duration>,
    pub needs_lease: bool,
    /// False once another peer may own its keys.
    pub(super) may_save: bool,
    pub is_reservation: bool,
    pub(super) is_slow: bool,
    pub(super) is_stable: bool,
    /// The length of its subject's series of failures, when it began.
    pub(super) earlier_failures: u32,
    pub(super) stop: Option<Stop>,
    pub(super) exit_code: Option<u8>,
    pub(super) failure: Option<Failure>,
    pub(super) unsaved: Option<Unsaved>,
}

impl<S> Run<S> {
    pub(super) fn new(now: Duration, subject: S) -> Self {
        Self {
            subject,
            phase: Phase::Queued,
            began: now,
            since: now,
            open_requests: 0,
            total_requests: 0,
            waiters: 0,
            last_used: now,
            served_since: None,
            needs_lease: false,
            may_save: true,
            is_reservation: false,
            is_slow: false,
            is_stable: false,
            earlier_failures: 0,
            stop: None,
            exit_code: None,
            failure: None,
            unsaved: None,
        }
    }

    pub(super) fn enter(&mut self, now: Duration, phase: Phase) {
        self.phase = phase;
        self.since = now;
    }

    pub fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    /// Returns true if the process has been healthy, and so may have changes to save.
    pub fn has_served(&self) -> bool {
        self.served_since.is_some()
    }

    /// Returns the time since which the process has had no request.
    pub fn idle_since(&self) -> Option<Duration> {
        let is_idle = self.phase == Phase::Running && self.open_requests + self.waiters == 0;
        is_idle.then_some(self.last_used)
    }

    pub(super) fn stage(&self) -> Stage {
        match self.phase {
            _ if self.is_reservation => Stage::Reserved,
            Phase::Queued => Stage::Queued,
            Phase::Prepared if self.waiters > 0 => Stage::Requested,
            Phase::Prepared => Stage::Unrequested,
            Phase::Starting { has_turn: true } => Stage::InTurn,
            Phase::Preparing | Phase::Starting { has_turn: false } => Stage::Underway,
            Phase::Running if self.idle_since().is_some() => Stage::Idle,
            Phase::Running => Stage::Busy,
            Phase::Draining { .. } | Phase::Exiting { .. } | Phase::Finishing => Stage::Stopping,
        }
    }

    pub(super) fn slow_at(&self) -> Option<Duration> {
        let since = match (self.phase, self.stop) {
            _ if self.is_slow || self.is_reservation => return None,
            (_, Some(stop)) => stop.since,
            (Phase::Preparing | Phase::Starting { .. }, None) => self.since,
            (_, None) => return None,
        };
        Some(since + SLOW_AFTER)
    }

    pub(super) fn stable_at(&self) -> Option<Duration> {
        (self.phase == Phase::Running && !self.is_stable).then_some(self.since + STABLE_AFTER)
    }

    /// Returns the time at which the phase ends, unless an event ends it first.
    pub(super) fn phase_deadline(&self, idle_limit: Option<Duration>) -> Option<Duration> {
        match self.phase {
            Phase::Starting { has_turn } => has_turn.then_some(self.since + TURN_MAX),
            Phase::Running => Some(self.idle_since()?.saturating_add(idle_limit?)),
            Phase::Draining { .. } if self.open_requests == 0 => Some(self.since),
            Phase::Draining { until } => Some(until),
            Phase::Exiting { kill_at } => kill_at,
            Phase::Queued | Phase::Preparing | Phase::Prepared | Phase::Finishing => None,
        }
    }
}
