//! Carries out the decisions of the [machine](crate::machine), and gives it the clock, the lease and the fate of each process.
//!
//! Each run has a task, which follows the machine's orders for it. The driver decides nothing.

mod job;
mod leases;
mod run;
mod server;

use std::{
    collections::BTreeMap,
    future::pending,
    ops::RangeBounds,
    sync::{Arc, Weak},
    time::Duration,
};

use agent_keeper::Child;
use agent_relay::{Backend, Guard, Visit};
use api_client::shards::Token;
use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until},
};

pub(crate) use self::{
    job::{Checks, Job, Listening, Role},
    run::explain,
    server::Server,
};
use self::{
    leases::{CHECK_EVERY, LeasedChildren},
    run::Order,
};
use crate::{
    context::Context,
    machine::{Action, Admission, Failure, Machine, OnDemand, Outcome, Phase, Reason, Refusal, RunId},
    telemetry::{self, Figures},
};

pub(crate) struct Supervisor<R: Role> {
    pub role: R,
    pub context: Arc<Context>,
    this: Weak<Self>,
    /// The origin of the machine's times.
    started: Instant,
    state: Mutex<State<R::Subject>>,
    has_earlier_deadline: Notify,
    /// True from shortly before the end of the lease until it is renewed.
    pub is_lease_ending: watch::Sender<bool>,
    leased: LeasedChildren,
}

struct State<S> {
    machine: Machine<S>,
    links: BTreeMap<RunId, Link<S>>,
    /// The time for which the timer is set.
    wake_at: Option<Duration>,
}

/// The connection between a run's task and all others.
struct Link<S> {
    orders: watch::Sender<Order>,
    progress: watch::Sender<Progress<S>>,
    child: Option<Child>,
    server: Option<Arc<Server>>,
    token: Option<Token>,
}

enum Progress<S> {
    Unstarted,
    Healthy,
    Ended(Arc<Outcome<S>>),
}

impl<S> State<S> {
    /// Call it only for a run that the machine has, or that has ended in the present event.
    fn link(&mut self, run: RunId) -> &mut Link<S> {
        self.links.entry(run).or_insert_with(|| Link {
            orders: watch::Sender::new(Order::Wait),
            progress: watch::Sender::new(Progress::Unstarted),
            child: None,
            server: None,
            token: None,
        })
    }
}

/// A run, as an operator sees it.
pub(crate) struct RunStatus<S> {
    pub subject: S,
    pub phase: Phase,
    pub age: Duration,
    pub idle: Option<Duration>,
    pub open_requests: usize,
    pub total_requests: u64,
    pub child: Option<Child>,
}

/// The reason why a process that was asked for has not become healthy.
pub(crate) enum Unstarted {
    Refused(Refusal),
    /// Without a failure, it was stopped.
    Ended(Option<Arc<Failure>>),
}

impl<R: Role> Supervisor<R> {
    pub fn new(
        role: R,
        context: &Arc<Context>,
        on_demand: Option<OnDemand>,
        needs_lease: impl Fn(&R::Subject) -> bool + Send + 'static,
    ) -> Arc<Self> {
        let supervisor = Arc::new_cyclic(|this| Self {
            role,
            context: Arc::clone(context),
            this: this.clone(),
            started: Instant::now(),
            state: Mutex::new(State {
                machine: Machine::new(context.policy(on_demand), needs_lease),
                links: BTreeMap::new(),
                wake_at: None,
            }),
            has_earlier_deadline: Notify::new(),
            is_lease_ending: watch::Sender::new(true),
            leased: LeasedChildren::default(),
        });
        context.process_runtime.spawn(Arc::clone(&supervisor).keep_time());
        supervisor
    }

    /// Gives the machine an event, and performs the actions that follow.
    fn apply<T>(&self, event: impl FnOnce(&mut State<R::Subject>, Duration) -> T) -> T {
        let mut state = self.state.lock();
        let result = event(&mut state, self.started.elapsed());

        let mut news = Vec::new();
        for action in std::mem::take(&mut state.machine.actions) {
            news.extend(self.perform(&mut state, action));
        }
        if let Some(deadline) = state.machine.next_deadline()
            && state.wake_at.is_none_or(|wake_at| deadline < wake_at)
        {
            state.wake_at = Some(deadline);
            self.has_earlier_deadline.notify_one();
        }
        drop(state);

        // The role takes other locks.
        for item in news {
            match item {
                News::Stable(subject) => self.role.on_stable(&subject),
                News::Ended(outcome, link) => {
                    self.role.on_end(&outcome);
                    link.progress.send_replace(Progress::Ended(Arc::new(outcome)));
                }
            }
        }
        result
    }

    fn perform(&self, state: &mut State<R::Subject>, action: Action<R::Subject>) -> Option<News<R::Subject>> {
        let (run, order) = match action {
            Action::Prepare(run, subject) => {
                let orders = state.link(run).orders.subscribe();
                let task = run::perform(self.this.upgrade()?, run, subject, orders);
                self.context.process_runtime.spawn(task);
                return None;
            }
            Action::Launch(run) => (run, Order::Launch),
            Action::Terminate { run, pace, at_least } => (run, Order::Terminate { pace, at_least }),
            Action::Kill(run) => (run, Order::Kill),
            Action::Abandon(run) => (run, Order::Abandon),
            Action::Stable(subject) => return Some(News::Stable(subject)),
            Action::Ended(outcome) => {
                state.link(outcome.run);
                let link = state.links.remove(&outcome.run)?;
                return Some(News::Ended(outcome, link));
            }
        };
        state.link(run).orders.send_replace(order);
        None
    }

    async fn keep_time(self: Arc<Self>) {
        loop {
            let wake_at = self.apply(|state, now| {
                state.machine.advance(now);
                state.wake_at = state.machine.next_deadline();
                state.wake_at
            });
            let deadline = async {
                match wake_at.and_then(|wake_at| self.started.checked_add(wake_at)) {
                    Some(wake_at) => sleep_until(wake_at).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = deadline => {}
                () = self.has_earlier_deadline.notified() => {}
            }
        }
    }

    /// Tells the machine and the keepers of each renewal of the lease, from the join on.
    pub fn follow_lease(self: &Arc<Self>) {
        let this = Arc::clone(self);
        self.context.lease_runtime.spawn(async move {
            this.context.member.wait().await;
            loop {
                this.read_lease();
                sleep(CHECK_EVERY).await;
            }
        });
    }

    fn read_lease(&self) {
        // A peer that leaves forgets its lease, which still holds.
        let until = self.context.member.get().and_then(|member| member.serving().until());
        self.leased.pass_on(until);

        self.apply(|state, now| {
            if let Some(until) = until {
                state
                    .machine
                    .set_lease(now, until.saturating_duration_since(self.started));
            }
            let is_ending = state.machine.is_lease_ending();
            self.is_lease_ending
                .send_if_modified(|before| std::mem::replace(before, is_ending) != is_ending);
        });
    }

    /// Admits a request for a subject.
    pub fn visit(self: &Arc<Self>, subject: &R::Subject) -> Result<Backend, Refusal> {
        let presence = |run, was_ready| -> Guard {
            Box::new(Presence {
                supervisor: Arc::clone(self),
                run,
                was_ready,
            })
        };

        let (backend, waits_for_lease) = self.apply(|state, now| match state.machine.visit(now, subject) {
            Admission::Ready(run) => {
                let Some(server) = &state.link(run).server else {
                    unreachable!("a process that takes no requests has got one");
                };
                server.has_visit.notify_one();
                let visit = Visit {
                    upstream: Arc::clone(&server.way),
                    guard: presence(run, true),
                };
                Ok((Backend::Ready(visit), false))
            }
            Admission::Coming(run) => {
                let mut progress = state.link(run).progress.subscribe();
                let guard = presence(run, false);
                let changed = async move {
                    // The channel closes only after its last change.
                    progress.changed().await.ok();
                    guard
                };
                Ok((Backend::Coming(changed.boxed()), state.machine.is_lease_ending()))
            }
            Admission::Refused(refusal) => Err(refusal),
        })?;

        // The lease may have arrived since the last reading.
        if waits_for_lease {
            self.read_lease();
        }
        Ok(backend)
    }

    /// Gives a subject one run after another, until it is stopped.
    pub fn keep(&self, subject: &R::Subject) {
        self.read_lease();
        self.apply(|state, now| state.machine.keep(now, subject));
    }

    /// Starts a subject's process unless it has one, and waits until that is healthy.
    pub async fn start(&self, subject: &R::Subject) -> Result<(), Unstarted> {
        let begun = self.apply(|state, now| {
            let run = state.machine.start(now, subject)?;
            Ok(state.link(run).progress.subscribe())
        });
        let mut progress = begun.map_err(Unstarted::Refused)?;

        let reached = progress.wait_for(|progress| !matches!(progress, Progress::Unstarted));
        match reached.await.as_deref() {
            Ok(Progress::Healthy) => Ok(()),
            Ok(Progress::Ended(outcome)) => Err(Unstarted::Ended(outcome.failure.clone())),
            Ok(Progress::Unstarted) | Err(_) => Err(Unstarted::Ended(None)),
        }
    }

    /// Begins the stop of some subjects' runs. The result resolves once all of them have ended.
    pub fn stop(
        &self,
        subjects: impl RangeBounds<R::Subject> + Clone,
        reason: Reason,
    ) -> BoxFuture<'static, Vec<Arc<Outcome<R::Subject>>>> {
        let ends = self.apply(|state, now| {
            let runs = state.machine.stop(now, subjects, reason).into_iter();
            Vec::from_iter(runs.map(|run| until_ended(state.link(run).progress.subscribe())))
        });
        join_all(ends)
            .map(|outcomes| outcomes.into_iter().flatten().collect())
            .boxed()
    }

    /// Turns the stops of some subjects' processes into kills, except for those whose token `may_save`. Returns true if all may.
    pub fn decide_saves(&self, subjects: impl RangeBounds<R::Subject>, may_save: impl Fn(Token) -> bool) -> bool {
        let tokens = {
            let state = self.state.lock();
            let runs = state.machine.runs(subjects);
            Vec::from_iter(runs.filter_map(|(run, _)| Some((run, state.links.get(&run)?.token?))))
        };

        let mut all_may_save = true;
        for (run, token) in tokens {
            if !may_save(token) {
                all_may_save = false;
                self.apply(|state, now| state.machine.forbid_saving(now, run));
            }
        }
        all_may_save
    }

    /// Does some work while a subject has no process, and can get none. Returns `None` if it has a run, or is stopped meanwhile.
    pub async fn without_process<T>(&self, subject: &R::Subject, work: impl Future<Output = T>) -> Option<T> {
        let (run, mut orders) = self.apply(|state, now| {
            let run = state.machine.reserve(now, subject)?;
            Some((run, state.link(run).orders.subscribe()))
        })?;

        let _reservation = Reservation { supervisor: self, run };
        tokio::select! {
            biased;
            _ = orders.wait_for(Order::is_stop).map(drop) => None,
            result = work => Some(result),
        }
    }

    /// Lets a subject start at once, because the cause of its failures has been removed.
    pub fn forget_failures(&self, subject: &R::Subject) {
        self.state.lock().machine.forget_failures(subject);
    }

    /// Returns the process of a subject, and its server once that is healthy.
    pub fn process_of(&self, subject: &R::Subject) -> Option<(Child, Option<Arc<Server>>)> {
        let state = self.state.lock();
        let (run, _) = state.machine.runs(subject..=subject).next()?;
        let link = state.links.get(&run)?;
        Some((link.child.clone()?, link.server.clone()))
    }

    /// Lists the runs of some subjects that have a process, or wait for one.
    pub fn statuses(&self, subjects: impl RangeBounds<R::Subject>) -> Vec<RunStatus<R::Subject>> {
        let state = self.state.lock();
        let now = self.started.elapsed();
        let runs = state.machine.runs(subjects).filter(|(_, run)| !run.is_reservation);
        Vec::from_iter(runs.map(|(id, run)| RunStatus {
            subject: run.subject.clone(),
            phase: run.phase,
            age: now - run.began,
            idle: run.idle_since().map(|since| now - since),
            open_requests: run.open_requests + run.waiters,
            total_requests: run.total_requests,
            child: state.links.get(&id).and_then(|link| link.child.clone()),
        }))
    }

    /// Lists the subjects whose runs have failed lately, each with the age of its last failure.
    pub fn recent_failures(&self) -> Vec<RecentFailure<R::Subject>> {
        let state = self.state.lock();
        let failures = state.machine.recent_failures(self.started.elapsed());
        Vec::from_iter(failures.map(|(subject, age, failure)| {
            let mut runs = state.machine.runs(subject..=subject);
            RecentFailure {
                subject: subject.clone(),
                age,
                failure: Arc::clone(failure),
                is_healthy_again: runs.any(|(_, run)| run.phase == Phase::Running),
            }
        }))
    }

    /// Returns the sums of the figures that the processes report.
    pub fn telemetry(&self) -> Figures {
        let servers = Vec::from_iter(self.state.lock().links.values().filter_map(|link| link.server.clone()));
        telemetry::sum(servers.iter().map(|server| &server.telemetry))
    }
}

/// The last failure of a subject.
pub(crate) struct RecentFailure<S> {
    pub subject: S,
    pub age: Duration,
    pub failure: Arc<Failure>,
    pub is_healthy_again: bool,
}

/// An action that concerns the role.
enum News<S> {
    Stable(S),
    Ended(Outcome<S>, Link<S>),
}

async fn until_ended<S>(mut progress: watch::Receiver<Progress<S>>) -> Option<Arc<Outcome<S>>> {
    let ended = progress.wait_for(|progress| matches!(progress, Progress::Ended(_)));
    match &*ended.await.ok()? {
        Progress::Ended(outcome) => Some(Arc::clone(outcome)),
        Progress::Unstarted | Progress::Healthy => None,
    }
}

/// A request at a run, or one that waits for it, until this is dropped.
struct Presence<R: Role> {
    supervisor: Arc<Supervisor<R>>,
    run: RunId,
    was_ready: bool,
}

impl<R: Role> Drop for Presence<R> {
    fn drop(&mut self) {
        self.supervisor
            .apply(|state, now| state.machine.leave(now, self.run, self.was_ready));
    }
}

/// A run without a process, until this is dropped.
struct Reservation<'a, R: Role> {
    supervisor: &'a Supervisor<R>,
    run: RunId,
}

impl<R: Role> Drop for Reservation<'_, R> {
    fn drop(&mut self) {
        self.supervisor.apply(|state, now| {
            state.machine.exited(now, self.run, None);
            state.machine.ended(now, self.run, Vec::new(), None);
        });
    }
}
