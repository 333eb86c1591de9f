//! Decides when the processes of an agent start and stop. It has no IO and no clock.
//!
//! A *subject* is the thing that a process exists for: the service's instance, a shard or a key. One life of a subject's
//! process is a [`run`]. A run begins because a request needs it, or because the subject is *kept* running.
//! Each event takes the time, and leaves [`Action`]s for the [driver](crate::driver).
//!
//! The machine keeps these rules, and its tests check them under random events:
//!
//! 1. A subject has at most one run, and a run ends only after its process has.
//! 2. No start waits while a [place](places) is free or can be freed.
//! 3. A run that never becomes healthy, and soon ends, stops no other run.
//! 4. Only a failed [stop](stops), or the loss of the right to save, kills a process. Each such kill is reported.
//! 5. Every wait ends.
//!
//! Times are durations since any fixed instant.

mod failures;
mod lease;
mod places;
mod run;
mod runs;
mod stops;

use std::{collections::BTreeSet, ops::RangeBounds, sync::Arc, time::Duration};

use statemachine_rules::is_planted;

pub use self::stops::Reason;
use self::{failures::Failures, lease::Lease, run::Stage, runs::Runs};
pub(crate) use self::{
    failures::{Failure, FailureKind, Unsaved},
    run::{Phase, Run, RunId},
    stops::Exit,
};

/// Maximum number of requests that wait for processes to start or to exit.
const WAITERS_MAX: usize = 10_000;
/// One key that starts slowly must not take all those places.
const WAITERS_OF_KEY_MAX: usize = 2_000;

/// The limits of one agent's processes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Policy {
    /// The number of processes that may start at once.
    pub turns: usize,
    /// The time that a process has to exit after its stop signal.
    pub save: Duration,
    /// The time over which the stop signals for a process's descendants are spread. It is at most `save`.
    pub pace: Duration,
    /// Present if a request starts its subject's process.
    pub on_demand: Option<OnDemand>,
}

/// The limits of processes that requests start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OnDemand {
    /// The number of processes that may stay.
    pub places: usize,
    /// A process stops after this long without a request.
    pub idle: Duration,
    /// A process never stops for being idle within this time of its last request.
    pub settle: Duration,
}

/// The response to a request. Unless it is refused, [`Machine::leave`] must follow.
#[derive(Debug)]
pub(crate) enum Admission {
    Ready(RunId),
    /// The request should ask again once this run is healthy, or has ended.
    Coming(RunId),
    Refused(Refusal),
}

#[derive(Debug)]
pub(crate) enum Refusal {
    NotRunning,
    NoRoom,
    TooManyWaiters,
    /// The subject's last run has failed, and the next may not begin yet.
    Failed(Arc<Failure>),
}

/// The work that the driver must do.
#[derive(Debug)]
pub(crate) enum Action<S> {
    /// Gather all that the process needs. [`Machine::prepared`] or [`Machine::failed`] must follow.
    Prepare(RunId, S),
    /// Start the process. [`Machine::healthy`], [`Machine::failed`] or [`Machine::exited`] must follow.
    Launch(RunId),
    /// Send the stop signal. `pace` spaces the signals to the process's descendants, and no kill may come before `at_least`.
    /// [`Machine::exited`] and then [`Machine::ended`] must follow, even if no process was started.
    Terminate {
        run: RunId,
        pace: Duration,
        at_least: Duration,
    },
    /// Kill a process that has not exited in time.
    Kill(RunId),
    /// Kill the process, and store nothing more for it, because its keys may have another owner.
    Abandon(RunId),
    /// The process has run long enough to end a series of failures.
    Stable(S),
    /// The run is over, and its subject may have another.
    Ended(Outcome<S>),
}

/// The facts about a run that has ended.
#[derive(Debug)]
pub(crate) struct Outcome<S> {
    pub run: RunId,
    pub subject: S,
    /// `None` if no process was started.
    pub exit_code: Option<u8>,
    /// True if the process has been healthy.
    pub has_served: bool,
    pub was_idle: bool,
    pub failure: Option<Arc<Failure>>,
    pub unsaved: Option<Unsaved>,
}

pub(crate) struct Machine<S> {
    policy: Policy,
    /// Returns true if a subject's process must not outlast the lease.
    needs_lease: Box<dyn Fn(&S) -> bool + Send>,
    runs: Runs<S>,
    failures: Failures<S>,
    lease: Lease,
    /// The subjects that get a new run whenever one ends.
    kept: BTreeSet<S>,
    /// The ends of the pauses of kept subjects whose runs have failed.
    restarts: BTreeSet<(Duration, S)>,
    /// The time since which all places have processes with requests.
    full_since: Option<Duration>,
    /// The output.
    pub actions: Vec<Action<S>>,
}

impl<S: Ord + Clone> Machine<S> {
    pub fn new(policy: Policy, needs_lease: impl Fn(&S) -> bool + Send + 'static) -> Self {
        let idle_limit = policy.on_demand.map(|limits| limits.idle.max(limits.settle));
        Self {
            policy,
            needs_lease: Box::new(needs_lease),
            runs: Runs::new(idle_limit),
            failures: Failures::default(),
            lease: Lease::default(),
            kept: BTreeSet::new(),
            restarts: BTreeSet::new(),
            full_since: None,
            actions: Vec::new(),
        }
    }

    /// Admits a request for a subject. If requests start processes, and the subject has none, its run begins.
    pub fn visit(&mut self, now: Duration, subject: &S) -> Admission {
        let found = self.runs.id_of(subject).filter(|id| {
            let is_stopping = self.runs.get(*id).is_some_and(Run::is_stopping);
            !(is_stopping && is_planted("start-beside-stopping-process"))
        });
        let id = match found.map_or_else(|| self.begin_for_request(now, subject), Ok) {
            Ok(id) => id,
            Err(refusal) => return Admission::Refused(refusal),
        };

        let all_waiters = self.runs.count_waiters();
        let own_waiters_max = self.policy.on_demand.map_or(WAITERS_MAX, |_| WAITERS_OF_KEY_MAX);
        let admission = self.runs.change(id, |run| {
            if run.phase == Phase::Running {
                run.open_requests += 1;
                run.total_requests += 1;
                Admission::Ready(id)
            } else if all_waiters < WAITERS_MAX && run.waiters < own_waiters_max {
                run.waiters += 1;
                Admission::Coming(id)
            } else {
                Admission::Refused(Refusal::TooManyWaiters)
            }
        });
        self.advance(now);
        admission.unwrap_or(Admission::Refused(Refusal::NotRunning))
    }

    fn begin_for_request(&mut self, now: Duration, subject: &S) -> Result<RunId, Refusal> {
        let limits = self.policy.on_demand.ok_or(Refusal::NotRunning)?;
        if let Some(failure) = self.failures.delaying(now, subject) {
            return Err(Refusal::Failed(failure));
        }
        self.check_room(limits)?;
        Ok(self.begin(now, subject.clone()))
    }

    fn begin(&mut self, now: Duration, subject: S) -> RunId {
        let mut run = Run::new(now, subject);
        run.needs_lease = (self.needs_lease)(&run.subject);
        run.earlier_failures = self.failures.series_of(now, &run.subject);
        self.runs.insert(run)
    }

    /// Ends a request that was [ready](Admission::Ready), or else one that has waited.
    pub fn leave(&mut self, now: Duration, id: RunId, was_ready: bool) {
        self.runs.change(id, |run| {
            match was_ready {
                true => run.open_requests -= 1,
                false => run.waiters -= 1,
            }
            run.last_used = now;
        });
        self.advance(now);
    }

    /// Begins a subject's run without a request, and ends its series of failures. Returns the present run, if it has one.
    pub fn start(&mut self, now: Duration, subject: &S) -> Result<RunId, Refusal> {
        if let Some(id) = self.runs.id_of(subject) {
            return Ok(id);
        }
        if let Some(limits) = self.policy.on_demand {
            self.check_room(limits)?;
        }

        self.failures.forget(subject);
        let id = self.begin(now, subject.clone());
        self.advance(now);
        Ok(id)
    }

    /// Gives a subject one run after another, until it is [stopped](Machine::stop).
    pub fn keep(&mut self, now: Duration, subject: &S) {
        self.kept.insert(subject.clone());
        let started = self.start(now, subject);
        debug_assert!(started.is_ok(), "a kept subject has a limit of places");
    }

    /// Gives a subject a run without a process, so that none starts. Returns `None` if it has a run already.
    /// The caller takes the driver's part, from the end of [`Action::Prepare`] on.
    pub fn reserve(&mut self, now: Duration, subject: &S) -> Option<RunId> {
        if self.runs.id_of(subject).is_some() {
            return None;
        }

        let id = self.begin(now, subject.clone());
        self.runs.change(id, |run| {
            run.phase = Phase::Preparing;
            run.is_reservation = true;
        });
        Some(id)
    }

    /// Lets a subject start at once, because the cause of its failures has been removed.
    pub fn forget_failures(&mut self, subject: &S) {
        self.failures.forget(subject);
    }

    /// Notes that a run's process could start now.
    pub fn prepared(&mut self, now: Duration, id: RunId) {
        self.runs.change(id, |run| {
            if run.phase == Phase::Preparing {
                run.enter(now, Phase::Prepared);
            }
        });
        self.advance(now);
    }

    /// Notes that a run's process takes requests.
    pub fn healthy(&mut self, now: Duration, id: RunId) {
        self.runs.change(id, |run| {
            // A process that became healthy as its stop began has had no request, and so has nothing to save.
            if matches!(run.phase, Phase::Starting { .. }) {
                run.enter(now, Phase::Running);
                run.served_since = Some(now);
                run.last_used = now;
                run.is_slow = false;
            }
        });
        self.advance(now);
    }

    /// Notes the present end of the lease.
    pub fn set_lease(&mut self, now: Duration, until: Duration) {
        self.lease.set(now, until, self.policy.save);
        self.advance(now);
    }

    /// Returns true from shortly before the end of the lease until it is renewed.
    pub fn is_lease_ending(&self) -> bool {
        !self.lease.allows_starts()
    }

    /// Does all that is due. Each event ends with this, and the driver calls it at [`Machine::next_deadline`].
    pub fn advance(&mut self, now: Duration) {
        self.follow_lease(now);

        // Each step can make another one due, as when a stop with no request to wait for begins.
        loop {
            while let Some(id) = self.runs.first_due(now) {
                self.on_deadline(now, id);
            }
            self.restart_kept(now);
            self.assign_places(now);
            self.assign_turns(now);
            if !self.evict(now) && self.runs.first_due(now).is_none() {
                break;
            }
        }
    }

    /// Returns the next time at which something is due without an event.
    pub fn next_deadline(&self) -> Option<Duration> {
        let restart = self.restarts.first().map(|(at, _)| *at);
        let deadlines = [
            self.runs.next_deadline(),
            self.lease.next_deadline(),
            self.next_deadline_of_places(),
            restart,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Handles one of a run's deadlines that has passed.
    fn on_deadline(&mut self, now: Duration, id: RunId) {
        let idle_limit = self.runs.idle_limit;
        let Some(run) = self.runs.get(id) else { return };
        let is_due = |deadline: Option<Duration>| deadline.is_some_and(|at| at <= now);

        if is_due(run.slow_at()) {
            self.runs.change(id, |run| run.is_slow = true);
        } else if is_due(run.stable_at()) {
            self.actions.push(Action::Stable(run.subject.clone()));
            self.runs.change(id, |run| run.is_stable = true);
        } else {
            debug_assert!(is_due(run.phase_deadline(idle_limit)), "a run is due for no reason");
            match run.phase {
                Phase::Starting { .. } => {
                    self.runs
                        .change(id, |run| run.phase = Phase::Starting { has_turn: false });
                }
                Phase::Running => self.begin_stop(now, id, Reason::Idle),
                Phase::Draining { .. } => self.signal(now, id),
                Phase::Exiting { .. } => self.kill_overdue(id),
                Phase::Queued | Phase::Preparing | Phase::Prepared | Phase::Finishing => {
                    unreachable!("this phase has no deadline")
                }
            }
        }
    }

    fn restart_kept(&mut self, now: Duration) {
        while self.restarts.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, subject)) = self.restarts.pop_first()
        {
            if self.kept.contains(&subject) && self.runs.id_of(&subject).is_none() {
                self.begin(now, subject);
            }
        }
    }

    /// Lets processes start, first those for which a request waits. All at once, each of them would start late.
    fn assign_turns(&mut self, now: Duration) {
        while self.runs.count(Stage::InTurn) < self.policy.turns {
            let requested = self.runs.first(Stage::Requested);
            let Some((_, id)) = requested.or_else(|| self.runs.first(Stage::Unrequested)) else {
                return;
            };
            self.runs
                .change(id, |run| run.enter(now, Phase::Starting { has_turn: true }));
            self.actions.push(Action::Launch(id));
        }
    }

    pub fn run(&self, id: RunId) -> Option<&Run<S>> {
        self.runs.get(id)
    }

    /// Lists the runs of some subjects.
    pub fn runs(&self, subjects: impl RangeBounds<S>) -> impl Iterator<Item = (RunId, &Run<S>)> {
        self.runs.of_subjects(subjects)
    }

    /// Lists the subjects whose runs have failed lately, each with its last failure and the age of that.
    pub fn recent_failures(&self, now: Duration) -> impl Iterator<Item = (&S, Duration, &Arc<Failure>)> {
        self.failures.recent(now)
    }
}

#[cfg(test)]
mod tests;
