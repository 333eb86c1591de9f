//! The surroundings of a machine. They know nothing of its state but its actions and its responses.

use std::{collections::BTreeMap, time::Duration};

use super::ms;
use crate::machine::{
    Action, Admission, Exit, Failure, FailureKind, Machine, Outcome, Policy, Reason, Refusal, RunId,
    run::SLOW_AFTER,
    stops::{IDLE_SAVE_WITHIN, KILLED},
};

const LEASE: Duration = Duration::from_secs(10);
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
const STORE_TIME: Duration = Duration::from_millis(30);

/// The way in which all processes of one subject act.
#[derive(Debug, Clone, Copy)]
pub struct Behaviour {
    pub start: Duration,
    pub save: Duration,
    /// Present if it exits with this code instead of becoming healthy.
    pub early_exit: Option<u8>,
}

#[derive(Debug, Clone, Copy)]
pub enum Input {
    /// A request that takes this long. If requests start no processes, the subject is kept from now on.
    Request(u8, Duration),
    Pass(Duration),
    Crash(u8),
    Hang(u8),
    Move(u8),
    /// Another peer gets the subject without waiting.
    Lose(u8),
    Errand(u8),
    /// The lease is not renewed for this long.
    Outage(Duration),
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Heartbeat,
    Prepared(RunId),
    Started(RunId),
    Exit(RunId, u8),
    End(RunId),
    Leave(RunId),
}

/// The facts about one run, from its first action on.
#[derive(Default)]
struct Life {
    subject: u8,
    is_errand: bool,
    /// The time of its last step toward being healthy, or of the first step of its stop.
    changed_at: Duration,
    launched_at: Option<Duration>,
    is_healthy: bool,
    open_requests: usize,
    last_used: Duration,
    /// True once the world has given it a reason to stop.
    is_doomed: bool,
    is_lost: bool,
    /// The time before which it must not be killed.
    may_save_until: Option<Duration>,
    is_stopping: bool,
    exit_code: Option<u8>,
    has_exited: bool,
}

impl Life {
    fn is_serving(&self) -> bool {
        self.is_healthy && !self.is_stopping && !self.is_doomed && !self.has_exited
    }

    fn is_starting(&self) -> bool {
        !self.is_healthy && !self.is_stopping && !self.has_exited && !self.is_errand
    }
}

struct Waiter {
    run: RunId,
    subject: u8,
    time: Duration,
}

pub struct World {
    machine: Machine<u8>,
    policy: Policy,
    behaviours: Vec<Behaviour>,
    pub now: Duration,
    steps: BTreeMap<(Duration, u64), Step>,
    step_count: u64,
    lives: BTreeMap<RunId, Life>,
    waiters: Vec<Waiter>,
    lease_until: Duration,
    away_until: Duration,
    pub outcomes: Vec<Outcome<u8>>,
    pub refusals: Vec<Refusal>,
    pub served: usize,
}

impl World {
    pub fn new(policy: Policy, behaviours: Vec<Behaviour>) -> Self {
        let mut world = Self {
            machine: Machine::new(policy, |_| true),
            policy,
            behaviours,
            now: Duration::ZERO,
            steps: BTreeMap::new(),
            step_count: 0,
            lives: BTreeMap::new(),
            waiters: Vec::new(),
            lease_until: Duration::ZERO,
            away_until: Duration::ZERO,
            outcomes: Vec::new(),
            refusals: Vec::new(),
            served: 0,
        };
        world.step(Step::Heartbeat);
        world
    }

    pub fn serving(&self) -> Vec<u8> {
        let serving = self.lives.values().filter(|life| life.is_serving());
        serving.map(|life| life.subject).collect()
    }

    fn after(&mut self, time: Duration, step: Step) {
        self.step_count += 1;
        self.steps.insert((self.now + time, self.step_count), step);
    }

    fn life_of(&mut self, subject: u8) -> Option<(RunId, &mut Life)> {
        let mut lives = self.lives.iter_mut();
        lives
            .find(|(_, life)| life.subject == subject)
            .map(|(run, life)| (*run, life))
    }

    pub fn take(&mut self, input: Input) {
        let now = self.now;
        match input {
            Input::Pass(time) => return self.pass(time),
            Input::Outage(time) => self.away_until = self.away_until.max(now + time),
            Input::Request(subject, time) => {
                if self.policy.on_demand.is_none() {
                    self.machine.keep(now, &subject);
                }
                self.request(subject, time);
            }
            Input::Crash(subject) => {
                if let Some((run, _)) = self.life_of(subject).filter(|(_, life)| life.is_serving()) {
                    self.step(Step::Exit(run, 1));
                }
            }
            Input::Hang(subject) => {
                if let Some((run, life)) = self.life_of(subject).filter(|(_, life)| life.is_serving()) {
                    life.is_doomed = true;
                    self.machine
                        .failed(now, run, Failure::new(FailureKind::Hung, "it hangs"));
                }
            }
            Input::Move(subject) => {
                let save = self.policy.save;
                if let Some((_, life)) = self.life_of(subject) {
                    life.is_doomed = true;
                    life.may_save_until = life.may_save_until.map(|until| until.min(now + save));
                }
                self.machine.stop(now, subject..=subject, Reason::Awaited);
            }
            Input::Lose(subject) => {
                if let Some((run, life)) = self.life_of(subject) {
                    (life.is_doomed, life.is_lost) = (true, true);
                    self.machine.forbid_saving(now, run);
                }
                self.machine.stop(now, subject..=subject, Reason::Awaited);
            }
            Input::Errand(subject) => {
                if let Some(run) = self.machine.reserve(now, &subject) {
                    self.begin(run, subject, true);
                    self.after(ms(200), Step::Exit(run, 0));
                }
            }
        }
        self.react();
    }

    fn request(&mut self, subject: u8, time: Duration) {
        match self.machine.visit(self.now, &subject) {
            Admission::Ready(run) => {
                let life = self.lives.get_mut(&run).unwrap();
                assert!(
                    life.is_healthy && !life.is_stopping && !life.has_exited,
                    "a request reaches no server"
                );
                life.open_requests += 1;
                self.served += 1;
                self.after(time, Step::Leave(run));
            }
            Admission::Coming(run) => self.waiters.push(Waiter { run, subject, time }),
            Admission::Refused(refusal) => self.refusals.push(refusal),
        }
    }

    /// Lets the requests that wait for a run ask again.
    fn wake(&mut self, run: RunId) {
        for waiter in Vec::from_iter(self.waiters.extract_if(.., |waiter| waiter.run == run)) {
            self.request(waiter.subject, waiter.time);
            self.machine.leave(self.now, run, false);
        }
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let deadline = self.machine.next_deadline();
            assert!(
                deadline.is_none_or(|at| at > self.now),
                "a deadline has passed without an effect"
            );

            let (&(step_at, _), _) = self.steps.first_key_value().unwrap();
            self.now = step_at.min(end).min(deadline.unwrap_or(end));
            self.machine.advance(self.now);
            self.react();
            if step_at == self.now {
                let (_, step) = self.steps.pop_first().unwrap();
                self.step(step);
                self.react();
            } else if self.now == end {
                return;
            }
        }
    }

    fn step(&mut self, step: Step) {
        let now = self.now;
        match step {
            Step::Heartbeat => {
                if now >= self.away_until {
                    self.lease_until = now + LEASE;
                    self.machine.set_lease(now, self.lease_until);
                }
                self.after(HEARTBEAT_EVERY, Step::Heartbeat);
            }
            Step::Prepared(run) => self.machine.prepared(now, run),
            Step::Started(run) => {
                let Some(life) = self.lives.get_mut(&run).filter(|life| life.is_starting()) else {
                    return;
                };
                if let Some(code) = self.behaviours[usize::from(life.subject)].early_exit {
                    return self.step(Step::Exit(run, code));
                }
                (life.is_healthy, life.last_used) = (true, now);
                self.machine.healthy(now, run);
                self.wake(run);
            }
            Step::Exit(run, code) => {
                let Some(life) = self.lives.get_mut(&run).filter(|life| !life.has_exited) else {
                    return;
                };
                life.has_exited = true;
                life.exit_code = life.launched_at.map(|_| code);
                if !life.is_stopping {
                    life.changed_at = now;
                }
                let exit = life.exit_code.map(|code| Exit {
                    code,
                    is_by_stop_signal: false,
                    is_past_deadline: false,
                });
                self.machine.exited(now, run, exit);
                self.after(STORE_TIME, Step::End(run));
            }
            Step::End(run) => {
                // The machine's further actions at this event no longer have to count it.
                let life = self.lives.remove(&run).unwrap();
                self.machine.ended(now, run, Vec::new(), None);
                let mut outcomes = self.machine.actions.iter().filter_map(|action| match action {
                    Action::Ended(outcome) if outcome.run == run => Some(outcome),
                    _ => None,
                });
                let is_reported = outcomes.next().unwrap().unsaved.is_some();
                let was_cut = life.is_healthy && life.exit_code == Some(KILLED);
                assert!(is_reported || !was_cut, "rule 4: a kill is not reported");
            }
            Step::Leave(run) => {
                if let Some(life) = self.lives.get_mut(&run) {
                    life.open_requests -= 1;
                    life.last_used = now;
                }
                self.machine.leave(now, run, true);
            }
        }
    }

    fn begin(&mut self, run: RunId, subject: u8, is_errand: bool) {
        assert!(self.life_of(subject).is_none(), "rule 1: a subject has two runs");
        let life = Life {
            subject,
            is_errand,
            changed_at: self.now,
            ..Life::default()
        };
        self.lives.insert(run, life);
    }

    /// Performs the machine's actions, and checks the state that they lead to.
    fn react(&mut self) {
        while !self.machine.actions.is_empty() {
            for action in std::mem::take(&mut self.machine.actions) {
                self.perform(action);
            }
        }

        let is_in_turn =
            |life: &&Life| life.is_starting() && life.launched_at.is_some_and(|at| self.now < at + ms(1_000));
        assert!(self.lives.values().filter(is_in_turn).count() <= self.policy.turns);
        if self.now >= self.lease_until {
            let is_alive = |life: &Life| life.launched_at.is_some() && !life.has_exited && !life.is_lost;
            assert!(!self.lives.values().any(is_alive), "a process outlasts its lease");
        }
        self.check_places();
    }

    fn is_lease_short(&self) -> bool {
        self.now + LEASE / 4 >= self.lease_until
    }

    fn perform(&mut self, action: Action<u8>) {
        let now = self.now;
        match action {
            Action::Prepare(run, subject) => {
                self.begin(run, subject, false);
                self.after(STORE_TIME, Step::Prepared(run));
            }
            Action::Launch(run) => {
                assert!(!self.is_lease_short(), "a process starts that could not save");
                let life = self.lives.get_mut(&run).unwrap();
                (life.launched_at, life.changed_at) = (Some(now), now);
                let start = self.behaviours[usize::from(life.subject)].start;
                self.after(start, Step::Started(run));
            }
            Action::Terminate { run, at_least, .. } => {
                self.check_reason_to_stop(run, at_least);
                let life = self.lives.get_mut(&run).unwrap();
                assert!(!life.is_lost, "a process saves beside the next owner");
                (life.is_stopping, life.changed_at) = (true, now);
                life.may_save_until = Some(now + at_least);
                let save = life
                    .launched_at
                    .map(|_| self.behaviours[usize::from(life.subject)].save);
                self.after(save.unwrap_or_default(), Step::Exit(run, 0));
            }
            Action::Kill(run) => {
                let is_overdue = self.lives[&run].may_save_until.is_some_and(|until| now >= until);
                assert!(is_overdue, "rule 4: a process is killed before its stop has failed");
                self.after(ms(1), Step::Exit(run, KILLED));
            }
            Action::Abandon(run) => {
                let life = self.lives.get_mut(&run).unwrap();
                assert!(
                    life.is_lost || now >= self.lease_until,
                    "rule 4: a process is killed that may save"
                );
                if !life.is_stopping {
                    life.changed_at = now;
                }
                (life.is_stopping, life.is_lost) = (true, true);
                self.after(ms(1), Step::Exit(run, KILLED));
            }
            Action::Stable(_) => {}
            Action::Ended(outcome) => {
                assert!(
                    !self.lives.contains_key(&outcome.run),
                    "rule 1: a run ends before its process"
                );
                self.wake(outcome.run);
                self.outcomes.push(outcome);
            }
        }
    }

    /// Only an idle process gets the long time to save.
    fn check_reason_to_stop(&self, run: RunId, at_least: Duration) {
        let life = &self.lives[&run];
        let Some(limits) = self.policy.on_demand.filter(|_| at_least == IDLE_SAVE_WITHIN) else {
            return;
        };
        let idle_for = self.now - life.last_used;
        assert!(
            life.open_requests == 0 && idle_for >= limits.settle,
            "a busy process counts as idle"
        );

        let is_soon_gone = |life: &&Life| life.is_starting() && self.now < life.changed_at + SLOW_AFTER;
        let may_stay = self
            .lives
            .values()
            .filter(|life| !life.is_errand && !is_soon_gone(life));
        assert!(
            idle_for >= limits.idle || may_stay.count() > limits.places,
            "rule 3: an idle process gives way to one that may not exist"
        );
    }

    fn check_places(&self) {
        let has_queue = self.waiters.iter().any(|waiter| !self.lives.contains_key(&waiter.run));
        let is_waiting = has_queue && !self.is_lease_short();
        let Some(limits) = self.policy.on_demand else {
            return assert!(!is_waiting, "rule 2: a start waits without a limit of places");
        };

        let lives = Vec::from_iter(self.lives.values().filter(|life| !life.is_errand));
        assert!(lives.len() <= limits.places_with_spares());
        let is_idle = |life: &&&Life| life.is_serving() && life.open_requests == 0;
        let staying = lives.iter().filter(|life| !life.is_stopping && !life.has_exited);
        if !is_waiting || staying.filter(|life| !is_idle(life)).count() >= limits.places {
            return;
        }

        assert_eq!(
            lives.len(),
            limits.places_with_spares(),
            "rule 2: a start waits beside a free place"
        );
        let is_changing = |life: &&Life| {
            let waits_for_turn = life.is_starting() && life.launched_at.is_none();
            !life.is_serving()
                && (waits_for_turn
                    || self.now < life.changed_at + SLOW_AFTER
                    || life.may_save_until.is_none() && life.is_doomed)
        };
        let could_give_way = lives
            .iter()
            .filter(is_idle)
            .any(|life| self.now >= life.last_used + limits.settle);
        assert!(
            lives.iter().any(is_changing) || !could_give_way,
            "rule 2: a start waits beside an idle process"
        );
    }

    /// Checks that all requests get a response, and that all processes can be stopped.
    pub fn finish(&mut self) {
        // Each waiting key may have to wait for the longest save of the one before it.
        for _ in 0..self.behaviours.len() * 2 {
            if !self.waiters.is_empty() {
                self.pass(IDLE_SAVE_WITHIN);
            }
        }
        assert!(self.waiters.is_empty(), "rule 5: a request waits for ever");

        for subject in 0..u8::try_from(self.behaviours.len()).unwrap() {
            self.take(Input::Move(subject));
        }
        self.pass(4 * self.policy.save);
        assert!(self.lives.is_empty(), "rule 5: a stop never ends");
    }
}
