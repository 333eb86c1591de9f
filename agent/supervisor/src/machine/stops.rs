//! Ends runs. A process may keep acknowledged changes in memory until its stop signal, so every stop takes the same steps:
//!
//! 1. New requests wait, and the running ones get a moment to finish.
//! 2. The process gets its stop signal, and time to save.
//! 3. It is killed if that time runs out, or as soon as another peer may own its keys.

use std::{ops::RangeBounds, sync::Arc, time::Duration};

use statemachine_rules::is_planted;

use super::{Action, Failure, FailureKind, Machine, Outcome, Phase, Run, RunId, Unsaved, run::Stop};

/// The longest wait for running requests. Streams never end, and all new requests wait meanwhile.
const REQUESTS_WITHIN: Duration = Duration::from_secs(1);
/// No move waits for an idle process, so it may save for this long.
pub(super) const IDLE_SAVE_WITHIN: Duration = Duration::from_secs(300);
/// The time to save for a process that has long answered nothing.
const HUNG_SAVE_WITHIN: Duration = Duration::from_secs(1);
/// The keeper kills an overdue process, but may allow this many times the pace, because some servers get their signal late.
const PACES_MAX: u32 = 3;
/// A process that exits with 0 after this long has gone to sleep by itself. A sooner exit is a failure, and so is backed off.
const AWAKE_MIN: Duration = Duration::from_secs(1);
/// `EX_NOINPUT` of `sysexits.h`. A command that exits with it before it is healthy says that its key does not exist.
const ABSENT: u8 = 66;
/// The exit code that stands for `SIGKILL`.
pub(super) const KILLED: u8 = 137;

/// The reason for a stop, which decides how long it may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The process has had no request for long, or its place is needed.
    Idle,
    /// A move, a restart or an operator waits for the exit.
    Awaited,
    /// The process answers nothing.
    Hung,
    /// The lease is about to end.
    LeaseEnding,
    /// Another peer may own the process's keys, so it must not save.
    Lost,
}

/// The end of a process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Exit {
    pub code: u8,
    /// True if the code is that of a stop signal. Many servers save and then end so, and one without a handler has nothing to save.
    pub is_by_stop_signal: bool,
    /// True if its keeper has taken the lease for ended, which it can do a little before the machine.
    pub is_past_deadline: bool,
}

impl<S: Ord + Clone> Machine<S> {
    /// Stops the runs of some subjects, which are then no longer kept. Returns those that have not ended yet.
    pub fn stop(&mut self, now: Duration, subjects: impl RangeBounds<S> + Clone, reason: Reason) -> Vec<RunId> {
        self.kept.extract_if(subjects.clone(), |_| true).for_each(drop);

        let mut ids = Vec::from_iter(self.runs.of_subjects(subjects).map(|(id, _)| id));
        for id in &ids {
            self.begin_stop(now, *id, reason);
        }
        self.advance(now);
        ids.retain(|id| self.runs.get(*id).is_some());
        ids
    }

    /// Stops one run. A kept subject then gets another.
    pub fn stop_run(&mut self, now: Duration, id: RunId, reason: Reason) {
        self.begin_stop(now, id, reason);
        self.advance(now);
    }

    /// Turns any stop of a run into a kill. Until then, the process may finish its requests.
    pub fn forbid_saving(&mut self, now: Duration, id: RunId) {
        self.runs.change(id, |run| run.may_save = false);
        if self.runs.get(id).is_some_and(Run::is_stopping) {
            self.stop_run(now, id, Reason::Lost);
        }
    }

    /// Notes that a run cannot go on, and stops it.
    pub fn failed(&mut self, now: Duration, id: RunId, failure: Failure) {
        let reason = match failure.kind {
            FailureKind::Hung => Reason::Hung,
            FailureKind::Absent | FailureKind::NoStore | FailureKind::Other => Reason::Awaited,
        };
        self.runs.change(id, |run| {
            // The stop that has begun may be the cause.
            if !run.is_stopping() {
                run.failure = Some(failure);
            }
        });
        self.stop_run(now, id, reason);
    }

    /// Begins a run's stop, or shortens it.
    pub(super) fn begin_stop(&mut self, now: Duration, id: RunId, reason: Reason) {
        let Some(run) = self.runs.get(id) else { return };
        if run.phase == Phase::Queued {
            return self.remove(now, id);
        }

        let is_lost = reason == Reason::Lost
            || !run.may_save
            || (reason == Reason::LeaseEnding && is_planted("kill-before-lease-ends"));
        let requests_within = match reason {
            Reason::LeaseEnding => REQUESTS_WITHIN.min(self.lease.until.saturating_sub(now) / 3),
            Reason::Awaited => REQUESTS_WITHIN,
            Reason::Idle | Reason::Hung | Reason::Lost => Duration::ZERO,
        };
        let save = self.policy.save;

        self.runs.change(id, |run| match (&mut run.stop, &mut run.phase) {
            (None, _) => {
                run.stop = Some(Stop::new(now, reason));
                let until = now + requests_within;
                run.enter(now, Phase::Draining { until });
            }
            (Some(_), Phase::Draining { until }) => *until = (*until).min(now + requests_within),
            (Some(stop), Phase::Exiting { kill_at: Some(at) })
                if (stop.reason, reason) == (Reason::Idle, Reason::Awaited) =>
            {
                stop.reason = reason;
                *at = (*at).min(now + save);
            }
            (Some(_), _) => {}
        });
        if is_lost {
            self.abandon(now, id);
        }
    }

    fn abandon(&mut self, now: Duration, id: RunId) {
        let is_new = self.runs.change(id, |run| {
            if run.phase != Phase::Finishing {
                run.enter(now, Phase::Exiting { kill_at: None });
            }
            let stop = run.stop.get_or_insert(Stop::new(now, Reason::Lost));
            !std::mem::replace(&mut stop.is_lost, true)
        });
        if is_new == Some(true) {
            self.actions.push(Action::Abandon(id));
        }
    }

    /// Returns the time that a process has to save, and the name of that limit.
    fn time_to_save(&self, reason: Reason) -> (&'static str, Duration) {
        let save = self.policy.save;
        match reason {
            Reason::Idle => ("the limit for an idle process", save.max(IDLE_SAVE_WITHIN)),
            Reason::Hung => ("the limit for a hung process", save.min(HUNG_SAVE_WITHIN)),
            // If the lease is renewed meanwhile, the process has all of this.
            Reason::Awaited | Reason::LeaseEnding | Reason::Lost => ("--drain", save),
        }
    }

    /// Gives a run whose requests have ended, or are overdue, its stop signal.
    pub(super) fn signal(&mut self, now: Duration, id: RunId) {
        let Some(stop) = self.runs.get(id).and_then(|run| run.stop) else {
            unreachable!("a draining run has no stop");
        };
        let (_, at_least) = self.time_to_save(stop.reason);
        let mut pace = at_least.min(self.policy.pace);
        if stop.reason == Reason::LeaseEnding {
            pace = pace.min(self.lease.until.saturating_sub(now));
        }

        let kill_at = Some(now + at_least.max(PACES_MAX * pace));
        self.runs.change(id, |run| {
            run.enter(now, Phase::Exiting { kill_at });
            run.stop = Some(Stop {
                has_signalled: true,
                ..stop
            });
        });
        self.actions.push(Action::Terminate {
            run: id,
            pace,
            at_least,
        });
    }

    pub(super) fn kill_overdue(&mut self, id: RunId) {
        self.runs.change(id, |run| run.phase = Phase::Exiting { kill_at: None });
        self.actions.push(Action::Kill(id));
    }

    /// Notes that a run's process has ended with all its descendants, or with `None` that it will never have one.
    pub fn exited(&mut self, now: Duration, id: RunId, exit: Option<Exit>) {
        if exit.is_some_and(|exit| exit.is_past_deadline && exit.code == KILLED) {
            self.abandon(now, id);
        }
        let Some(run) = self.runs.get(id) else { return };

        let (failure, unsaved) = match (exit, run.stop) {
            (None, _) => (None, None),
            (Some(exit), Some(stop)) if stop.has_signalled || stop.is_lost => (None, self.judge_stop(run, stop, exit)),
            (Some(exit), _) => (self.judge_own_exit(now, run, exit.code), None),
        };
        self.runs.change(id, |run| {
            run.stop.get_or_insert(Stop::new(now, Reason::Awaited));
            run.enter(now, Phase::Finishing);
            run.exit_code = exit.map(|exit| exit.code);
            run.failure = run.failure.take().or(failure);
            run.unsaved = unsaved;
        });
        self.advance(now);
    }

    fn judge_stop(&self, run: &Run<S>, stop: Stop, exit: Exit) -> Option<Unsaved> {
        run.served_since?;
        match exit.code {
            0 => None,
            _ if exit.is_by_stop_signal => None,
            KILLED if stop.is_lost && is_planted("kill-in-silence") => None,
            KILLED if stop.is_lost && stop.has_signalled => Some(Unsaved::Interrupted),
            KILLED if stop.is_lost => Some(Unsaved::Unwarned),
            KILLED => {
                let (limit, time) = self.time_to_save(stop.reason);
                Some(Unsaved::Overdue(limit, time))
            }
            code => Some(Unsaved::ExitCode(code)),
        }
    }

    fn judge_own_exit(&self, now: Duration, run: &Run<S>, code: u8) -> Option<Failure> {
        let is_on_demand = self.policy.on_demand.is_some();
        let (kind, when) = match run.served_since {
            Some(since) if is_on_demand && code == 0 && now >= since + AWAKE_MIN => return None,
            Some(_) => (FailureKind::Other, ""),
            None if is_on_demand && code == ABSENT => (FailureKind::Absent, ""),
            None => (FailureKind::Other, " before it was healthy"),
        };
        Some(Failure::new(kind, format!("it exited with code {code}{when}")))
    }

    /// Ends a run whose process has [exited](Machine::exited). `unstored` says why its folder's last changes are not stored.
    pub fn ended(&mut self, now: Duration, id: RunId, last_lines: Vec<String>, unstored: Option<String>) {
        let is_on_demand = self.policy.on_demand.is_some();
        self.runs.change(id, |run| {
            assert_eq!(run.phase, Phase::Finishing, "a run ends before its process");
            run.unsaved = run.unsaved.take().or(unstored.map(Unsaved::Unstored));

            // A key has no other way to show its failed save. Its next run may work, so this failure causes no pause.
            let is_lost = run.stop.is_some_and(|stop| stop.is_lost);
            if is_on_demand && !is_lost && run.failure.is_none() {
                let why = run.unsaved.as_ref().map(|unsaved| unsaved.describe("its process"));
                run.failure = why.map(|why| Failure::new(FailureKind::Other, why));
                run.earlier_failures = 0;
            }
            if let Some(failure) = &mut run.failure {
                failure.exit_code = run.exit_code;
                failure.last_lines = last_lines;
                failure.series = if run.is_stable {
                    1
                } else {
                    run.earlier_failures.saturating_add(1)
                };
            }
        });
        self.remove(now, id);
        self.advance(now);
    }

    /// Removes a run that has no process.
    pub(super) fn remove(&mut self, now: Duration, id: RunId) {
        let Some(run) = self.runs.remove(id) else { return };
        let failure = run.failure.map(Arc::new);

        let is_kept = self.kept.contains(&run.subject);
        let mut pause = Duration::ZERO;
        if let Some(failure) = &failure {
            pause = failure.pause(is_kept);
            self.failures.add(now, run.subject.clone(), Arc::clone(failure), pause);
        }
        if is_kept {
            self.restarts.insert((now + pause, run.subject.clone()));
        }

        self.actions.push(Action::Ended(Outcome {
            run: id,
            subject: run.subject,
            exit_code: run.exit_code,
            has_served: run.served_since.is_some(),
            was_idle: run.stop.is_some_and(|stop| stop.reason == Reason::Idle),
            failure,
            unsaved: run.unsaved,
        }));
    }
}

impl Stop {
    fn new(now: Duration, reason: Reason) -> Self {
        Self {
            reason,
            since: now,
            has_signalled: false,
            is_lost: false,
        }
    }
}
