//! Calls a peer's [`Listener`] so that a call that panics or hangs delays neither heartbeats nor other shards.

use std::{
    collections::HashMap,
    future::{Future, ready},
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use parking_lot::Mutex;
use statemachine_rules::backoff::Backoff;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, oneshot, watch},
    time::{sleep, timeout},
};

use super::call_order::{Aftermath, CallOrder};
use crate::{
    Error, duration,
    peer::{
        Listener, Owner, Resizing, Shard, ShardKey, StopReason,
        callbacks::{Callbacks, Released},
        failures::describe_panic,
        serving::Readiness,
    },
    shards::Token,
};

/// Concurrent calls per [`ThreadBudget`] that have not timed out. Further calls wait.
const CALLS_MAX: usize = 64;
/// Threads per [`ThreadBudget`], including those of hung calls. Further calls fail at once.
const THREADS_MAX: usize = 2 * CALLS_MAX;

/// The first and the longest delay before a failed start is repeated.
const RESTART_DELAY: Backoff = Backoff::from_secs(1, 16);
/// A start may take this many timeouts, unless its shard has to stop.
const START_TIMEOUTS_MAX: u32 = 10;

/// Runs a function that may block.
type Spawn = Arc<dyn Fn(Box<dyn FnOnce() + Send>) -> io::Result<()> + Send + Sync>;

/// Uses a detached thread: a hung call in Tokio's blocking pool would keep the process from exiting.
pub(super) fn spawn_thread(call: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("meshkit-duty".to_owned());
    thread.spawn(call).map(drop)
}

#[derive(Debug, thiserror::Error)]
enum Fault {
    /// The call has panicked or returned an error.
    #[error("{0}")]
    Failed(String),
    #[error("did not finish within {}", duration::format(*.0))]
    Timeout(Duration),
    #[error("got no thread: {0}")]
    NoThread(io::Error),
}

impl Aftermath {
    fn of<T>(result: &Result<T, Fault>) -> Self {
        match result {
            Err(Fault::Timeout(_)) => Self::Hangs,
            Ok(_) | Err(Fault::Failed(_) | Fault::NoThread(_)) => Self::Usual,
        }
    }
}

/// Limits the threads of one group of [`Listener`] methods.
#[derive(Clone)]
struct ThreadBudget {
    /// The caller holds a permit until the method returns or times out.
    calls: Arc<Semaphore>,
    /// The thread holds a permit until the method returns.
    threads: Arc<Semaphore>,
}

impl ThreadBudget {
    fn new() -> Self {
        Self {
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }
}

#[derive(Clone)]
pub(super) struct IsolatedDuty {
    duty: Arc<dyn Listener>,
    /// The trait that the program implements, for messages.
    name: &'static str,
    resizing: Resizing,
    timeout: Duration,
    spawn: Spawn,
    /// The budget of `prepare`, `abandon`, `follow` and `unfollow`. If they hang, the peer keeps running.
    preparation: ThreadBudget,
    /// The budget of `start`, `stop` and `resize`, which hung preparations must not starve.
    ownership: ThreadBudget,
    order: CallOrder,
    /// The shards that are meant to be served. Removing one ends the repetition of its start.
    wanted: Arc<Mutex<HashMap<ShardKey, oneshot::Sender<()>>>>,
    ends_on_failed_start: bool,
    /// The first fault that ends the peer.
    failure: watch::Sender<Option<Error>>,
}

impl IsolatedDuty {
    pub(super) fn new(
        (name, duty): (&'static str, Arc<dyn Listener>),
        timeout: Duration,
        spawn: Spawn,
        failure: watch::Sender<Option<Error>>,
    ) -> Self {
        Self {
            resizing: duty.resizing(),
            duty,
            name,
            timeout,
            spawn,
            preparation: ThreadBudget::new(),
            ownership: ThreadBudget::new(),
            order: CallOrder::default(),
            wanted: Arc::default(),
            ends_on_failed_start: false,
            failure,
        }
    }

    pub(super) fn ending_on_failed_start(self, ends_on_failed_start: bool) -> Self {
        Self {
            ends_on_failed_start,
            ..self
        }
    }

    /// Calls [`Listener::failed`]. It has its own budget, because hung calls may have exhausted the others.
    pub(super) async fn report_failure(&self, error: Error) {
        let budget = ThreadBudget::new();
        if let Err(fault) = self.call_blocking(&budget, move |duty| duty.failed(&error)).await {
            tracing::error!(%fault, "`{}::failed` did not complete", self.name);
        }
    }

    async fn call<F>(
        &self,
        budget: &ThreadBudget,
        begin: impl FnOnce(&dyn Listener) -> F + Send + 'static,
    ) -> Result<F::Output, Fault>
    where
        F: Future + Send + 'static,
    {
        self.call_with_grace(budget, begin, ready(())).await
    }

    /// Runs `begin` on a thread, and then awaits the future that it returns. One deadline covers both.
    /// At the deadline `grace` begins, and the call times out only once that has ended.
    async fn call_with_grace<F>(
        &self,
        budget: &ThreadBudget,
        begin: impl FnOnce(&dyn Listener) -> F + Send + 'static,
        grace: impl Future<Output = ()>,
    ) -> Result<F::Output, Fault>
    where
        F: Future + Send + 'static,
    {
        let call_permit = Mutex::new(budget.calls.acquire().await.ok());
        let Ok(thread_permit) = Arc::clone(&budget.threads).try_acquire_owned() else {
            return Err(Fault::NoThread(io::Error::other("too many earlier calls hang")));
        };
        let (duty, runtime) = (Arc::clone(&self.duty), Handle::current());
        let (sender, receiver) = oneshot::channel();
        let thread = move || {
            let _runtime = runtime.enter();
            let future = catch_unwind(AssertUnwindSafe(|| begin(&*duty)));
            drop(thread_permit);
            sender.send(future).ok();
        };
        (self.spawn)(Box::new(thread)).map_err(Fault::NoThread)?;
        let result = async {
            let panicked = |panic: Box<dyn std::any::Any + Send>| Fault::Failed(describe_panic(&*panic));
            let begun = receiver.await.map_err(|_| Fault::Failed("was dropped".to_owned()))?;
            call_permit.lock().take();
            let future = begun.map_err(panicked)?;
            AssertUnwindSafe(future).catch_unwind().await.map_err(panicked)
        };
        let overdue = async {
            sleep(self.timeout).await;
            call_permit.lock().take();
            grace.await;
        };
        tokio::select! {
            biased;
            result = result => result,
            () = overdue => Err(Fault::Timeout(self.timeout)),
        }
    }

    async fn call_blocking(
        &self,
        budget: &ThreadBudget,
        call: impl FnOnce(&dyn Listener) + Send + 'static,
    ) -> Result<(), Fault> {
        self.call(budget, |duty| {
            call(duty);
            ready(())
        })
        .await
    }

    /// Runs a call that may return an error.
    async fn call_fallible<F>(
        &self,
        begin: impl FnOnce(&dyn Listener) -> F + Send + 'static,
        grace: impl Future<Output = ()>,
    ) -> Result<(), Fault>
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        let result = self.call_with_grace(&self.ownership, begin, grace).await?;
        result.map_err(|error| Fault::Failed(format!("failed: {error}")))
    }

    /// Queues a call whose failure is only logged. After a success it marks `readiness`.
    fn notify(
        &self,
        (shard, method): (&Shard, &'static str),
        (released, readiness): (Released, Option<Readiness>),
        call: impl FnOnce(&dyn Listener, &Shard) + Send + 'static,
    ) {
        let (this, shard, (previous, turn)) = (self.clone(), shard.clone(), self.order.enqueue(shard));
        tokio::spawn(async move {
            previous.await;
            released.await;
            let key = shard.clone();
            match this
                .call_blocking(&this.preparation, move |duty| call(duty, &key))
                .await
            {
                Ok(()) => readiness.iter().for_each(Readiness::mark),
                Err(fault) => tracing::error!(%shard, %fault, "`{}::{method}` did not complete", this.name),
            }
            drop(turn);
        });
    }

    /// Notes that a shard is meant to be served. The result resolves once it no longer is.
    fn want(&self, shard: &Shard) -> oneshot::Receiver<()> {
        let (wanted, unwanted) = oneshot::channel();
        self.wanted.lock().insert(shard.key.clone(), wanted);
        unwanted
    }

    /// Calls `start` until it succeeds, ends the peer, or `unwanted` resolves.
    async fn start_until(
        &self,
        shard: &Shard,
        token: Token,
        readiness: &Readiness,
        unwanted: oneshot::Receiver<()>,
    ) -> Aftermath {
        let (unwanted, mut delay) = (unwanted.map(drop).shared(), RESTART_DELAY.first);
        loop {
            let key = shard.clone();
            let grace = self.bear_slow_start(shard, readiness, unwanted.clone());
            let started = self
                .call_fallible(move |duty| ready(duty.start(&key, token)), grace)
                .await;
            match &started {
                Ok(()) => readiness.mark(),
                Err(Fault::Failed(why)) if !self.ends_on_failed_start => {
                    let why = format!("`{}::start` {why}", self.name);
                    tracing::error!(%shard, "cannot start the shard: {why}; retrying");
                    readiness.fail(&why);
                    // The shard was never claimed, so a cleanup that fails leaves no owner behind.
                    if Aftermath::of(&self.call_stop(shard, token, StopReason::Lost).await) == Aftermath::Hangs {
                        return Aftermath::Hangs;
                    }
                    if timeout(delay, unwanted.clone()).await.is_ok() {
                        return Aftermath::Unstarted;
                    }
                    delay = RESTART_DELAY.after(delay);
                    continue;
                }
                Err(fault) => self.end_member("start", shard, fault),
            }
            return Aftermath::of(&started);
        }
    }

    /// Reports a start that is overdue, and resolves once the peer must end for it.
    ///
    /// Ending at once would pass the shard on, and so end one peer after another.
    async fn bear_slow_start(&self, shard: &Shard, readiness: &Readiness, unwanted: impl Future<Output = ()>) {
        if self.ends_on_failed_start {
            return;
        }
        let why = format!("`{}::start` {}", self.name, Fault::Timeout(self.timeout));
        tracing::warn!(%shard, "cannot serve the shard yet: {why}");
        readiness.fail(&why);
        timeout(self.timeout.saturating_mul(START_TIMEOUTS_MAX - 2), unwanted)
            .await
            .ok();
        sleep(self.timeout).await;
    }

    async fn call_stop(&self, shard: &Shard, token: Token, reason: StopReason) -> Result<(), Fault> {
        let key = shard.clone();
        let result = self
            .call(&self.ownership, move |duty| duty.stop(&key, token, reason))
            .await;
        // While `stop` hangs, the shard can neither move nor restart, so the peer fails.
        if let Err(fault @ (Fault::Timeout(_) | Fault::NoThread(_))) = &result {
            self.end_member("stop", shard, fault);
        }
        result
    }

    /// Passes the state of `old` on to `new`, and returns the state in which that leaves the new shards.
    /// `earlier` has the aftermath of the earlier calls on each old shard, and then on each new one.
    async fn call_resize(
        &self,
        old: Vec<(Shard, Token)>,
        new: Vec<(Shard, Token)>,
        earlier: &[Aftermath],
    ) -> Aftermath {
        let Some((first, _)) = old.first().cloned().filter(|_| !earlier.contains(&Aftermath::Hangs)) else {
            return Aftermath::Hangs;
        };
        // If an old shard has failed to start, there is no complete state to pass on.
        if earlier[..old.len()].contains(&Aftermath::Unstarted) {
            let started = old
                .iter()
                .zip(earlier)
                .filter(|(_, earlier)| **earlier == Aftermath::Usual);
            for ((shard, token), _) in started.collect::<Vec<_>>() {
                if let Err(fault) = self.call_stop(shard, *token, StopReason::Resized).await {
                    self.end_member("stop", shard, &fault);
                    return Aftermath::Hangs;
                }
            }
            return Aftermath::Unstarted;
        }
        if self.resizing == Resizing::Call
            && let Err(fault) = self.call_fallible(move |duty| duty.resize(&old, &new), ready(())).await
        {
            self.end_member("resize", &first, &fault);
            return Aftermath::Hangs;
        }
        Aftermath::Usual
    }

    fn end_member(&self, method: &str, shard: &Shard, fault: &Fault) {
        let detail = format!("cannot {method} shard {shard}: `{}::{method}` {fault}", self.name);
        let error = match fault {
            Fault::Timeout(_) => Error::deadline(detail, "make the call faster, or raise `Join::callback_timeout`"),
            Fault::Failed(_) | Fault::NoThread(_) => Error::local("internal", tonic::Code::Internal, detail, ""),
        };
        self.failure.send_modify(|first| {
            first.get_or_insert(error);
        });
    }
}

impl Callbacks for IsolatedDuty {
    fn prepare(&self, shard: &Shard, owner: Option<Owner>) -> BoxFuture<'static, Result<(), String>> {
        let (this, shard, (previous, turn)) = (self.clone(), shard.clone(), self.order.enqueue(shard));
        Box::pin(async move {
            previous.await;
            let result = this
                .call(&this.preparation, move |duty| duty.prepare(&shard, owner.as_ref()))
                .await;
            drop(turn);
            result.unwrap_or_else(|fault| Err(format!("`{}::prepare` {fault}", this.name)))
        })
    }

    fn abandon(&self, shard: &Shard) {
        self.notify((shard, "abandon"), (ready(()).boxed(), None), |duty, shard| {
            duty.abandon(shard)
        });
    }

    fn follow(&self, shard: &Shard, owner: Option<Owner>, reader: Option<Readiness>, released: Released) {
        let method = if owner.is_some() { "follow" } else { "unfollow" };
        let is_reader = reader.is_some();
        self.notify((shard, method), (released, reader), move |duty, shard| match owner {
            Some(owner) => duty.follow(shard, &owner, is_reader),
            None => duty.unfollow(shard),
        });
    }

    fn start(&self, shard: &Shard, token: Token, readiness: Readiness) {
        let (this, shard, (previous, turn)) = (self.clone(), shard.clone(), self.order.enqueue(shard));
        let unwanted = self.want(&shard);
        tokio::spawn(async move {
            let aftermath = match previous.await {
                Aftermath::Hangs => Aftermath::Hangs,
                Aftermath::Usual | Aftermath::Unstarted => this.start_until(&shard, token, &readiness, unwanted).await,
            };
            turn.end(aftermath);
        });
    }

    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, Result<(), String>> {
        let (this, shard, (previous, turn)) = (self.clone(), shard.clone(), self.order.enqueue(shard));
        self.wanted.lock().remove(&shard.key);
        Box::pin(async move {
            let result = match previous.await {
                Aftermath::Usual => this.call_stop(&shard, token, reason).await,
                Aftermath::Hangs => Err(Fault::Timeout(this.timeout)),
                Aftermath::Unstarted => Ok(()),
            };
            turn.end(Aftermath::of(&result));
            result.map_err(|fault| format!("`{}::stop` {fault}", this.name))
        })
    }

    fn resizing(&self) -> Resizing {
        self.resizing
    }

    fn resize(&self, old: Vec<(Shard, Token)>, new: Vec<(Shard, Token, Readiness)>, released: Released) {
        let successors: Vec<_> = new.iter().map(|(shard, token, _)| (shard.clone(), *token)).collect();
        let all = old.iter().chain(&successors);
        let earlier = join_all(all.map(|(shard, _)| self.order.earlier_calls(shard)));
        for (shard, _) in &old {
            self.wanted.lock().remove(&shard.key);
        }
        let old_turns: Vec<_> = old.iter().map(|(shard, _)| self.order.take_turn(shard)).collect();
        let this = self.clone();
        let resized = async move {
            released.await;
            let aftermath = this.call_resize(old, successors, &earlier.await).await;
            drop(old_turns);
            aftermath
        };
        let resized = resized.boxed().shared();
        for (shard, token, readiness) in new {
            let (this, resized) = (self.clone(), resized.clone());
            let (turn, unwanted) = (self.order.take_turn(&shard), self.want(&shard));
            tokio::spawn(async move {
                let aftermath = match resized.await {
                    Aftermath::Usual => {
                        readiness.mark();
                        Aftermath::Usual
                    }
                    Aftermath::Hangs => Aftermath::Hangs,
                    Aftermath::Unstarted => this.start_until(&shard, token, &readiness, unwanted).await,
                };
                turn.end(aftermath);
            });
        }
    }
}

#[cfg(test)]
mod tests;
