//! Limits the number of processes that requests start. Each run has a *place* from the end of its queue to its own end.
//!
//! Any client can name a new key, and only its command knows if the key exists. So a new run does not take the place of an
//! idle process. It starts in one of a few *spare* places, and the longest idle process stops only once the new one is healthy.
//!
//! Slow starts and slow saves could fill all spare places. If a run waits for that reason, they count as processes that stay.

use std::time::Duration;

use statemachine_rules::is_planted;

use super::{Action, Machine, OnDemand, Phase, Reason, Refusal, RunId, run::Stage};

/// There is one spare place for this many others.
const PLACES_PER_SPARE: usize = 10;
/// As many runs as there are places may wait for one, because a move can bring that many at once, or else this many.
const QUEUE_LENGTH_MIN: usize = 100;
/// The waiting runs are given up once all places have had requests for this long.
const FULL_FOR_MAX: Duration = Duration::from_secs(1);

impl OnDemand {
    /// Returns the number of processes that may exist at once.
    pub(super) fn places_with_spares(self) -> usize {
        self.places + self.places.div_ceil(PLACES_PER_SPARE)
    }
}

/// The numbers of runs that have a place.
struct Occupancy {
    starting: usize,
    busy: usize,
    idle: usize,
    stopping: usize,
}

impl Occupancy {
    /// Returns true if a further process could stay, because a place is unused or its process could give way.
    fn has_room(&self, limits: OnDemand) -> bool {
        self.starting + self.busy < limits.places
    }

    fn has_free_place(&self, limits: OnDemand) -> bool {
        self.starting + self.busy + self.idle + self.stopping < limits.places_with_spares()
    }
}

impl<S: Ord + Clone> Machine<S> {
    fn occupancy(&self) -> Occupancy {
        let starting = [Stage::Requested, Stage::Unrequested, Stage::InTurn, Stage::Underway];
        Occupancy {
            starting: starting.into_iter().map(|stage| self.runs.count(stage)).sum(),
            busy: self.runs.count(Stage::Busy),
            idle: self.runs.count(Stage::Idle),
            stopping: self.runs.count(Stage::Stopping),
        }
    }

    /// Fails if no further run may begin.
    pub(super) fn check_room(&self, limits: OnDemand) -> Result<(), Refusal> {
        if self.runs.count(Stage::Busy) >= limits.places {
            return Err(Refusal::NoRoom);
        }
        if self.runs.count(Stage::Queued) >= limits.places.max(QUEUE_LENGTH_MIN) {
            return Err(Refusal::TooManyWaiters);
        }
        Ok(())
    }

    /// Returns the run that has waited longest for a place, unless it also waits for the lease.
    fn next_in_queue(&self) -> Option<(RunId, &S)> {
        let (_, id) = self.runs.first(Stage::Queued)?;
        let run = self.runs.get(id)?;
        (self.lease.allows_starts() || !run.needs_lease).then_some((id, &run.subject))
    }

    pub(super) fn assign_places(&mut self, now: Duration) {
        while let Some((id, subject)) = self.next_in_queue() {
            let taken = self.occupancy();
            let is_allowed = |limits| taken.has_room(limits) && taken.has_free_place(limits);
            if !self.policy.on_demand.is_none_or(is_allowed) {
                break;
            }
            self.actions.push(Action::Prepare(id, subject.clone()));
            self.runs.change(id, |run| run.enter(now, Phase::Preparing));
        }

        let busy = self.runs.count(Stage::Busy);
        let is_full = self.policy.on_demand.is_some_and(|limits| busy >= limits.places);
        self.full_since = is_full.then(|| self.full_since.unwrap_or(now));
        if self.give_up_at().is_some_and(|at| at <= now) {
            // Their requests ask again, and are refused.
            while let Some((_, id)) = self.runs.first(Stage::Queued) {
                self.remove(now, id);
            }
        }
    }

    fn give_up_at(&self) -> Option<Duration> {
        self.runs.first(Stage::Queued)?;
        Some(self.full_since? + FULL_FOR_MAX)
    }

    /// Returns the idle run that must give way, and the time from which it may.
    fn next_eviction(&self) -> Option<(Duration, RunId)> {
        let limits = self.policy.on_demand?;
        let (idle_since, id) = self.runs.first(Stage::Idle)?;

        let taken = self.occupancy();
        let mut staying = taken.busy + taken.idle;
        let is_queue_blocked = self.next_in_queue().is_some() && taken.has_room(limits);
        if is_queue_blocked && !is_planted("wait-beside-idle-key") {
            staying += self.runs.count_slow();
        }
        if is_planted("evict-before-healthy") {
            staying += taken.starting;
        }
        (staying > limits.places).then_some((idle_since + limits.settle, id))
    }

    /// Begins the stop of the longest idle process, if there are too many. Returns false if none has to stop now.
    pub(super) fn evict(&mut self, now: Duration) -> bool {
        match self.next_eviction() {
            Some((at, id)) if at <= now => {
                self.begin_stop(now, id, Reason::Idle);
                true
            }
            Some(_) | None => false,
        }
    }

    pub(super) fn next_deadline_of_places(&self) -> Option<Duration> {
        let eviction = self.next_eviction().map(|(at, _)| at);
        eviction.into_iter().chain(self.give_up_at()).min()
    }
}
