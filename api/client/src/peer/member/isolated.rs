//! Calls a peer's [`Duty`] so that a call that panics or hangs delays neither heartbeats nor other shards.

use std::{
    collections::HashMap,
    future::{Future, ready},
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use proto::v1::shard_failure::Call;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, oneshot, watch},
};

use crate::{
    Error, duration,
    peer::{Duty, Owner, Serving, ShardKey, Why, callbacks::Callbacks, failures::describe_panic},
    shards::Token,
};

/// Concurrent calls per [`ThreadBudget`] that have not timed out. Further calls wait.
const CALLS_MAX: usize = 64;
/// Threads per [`ThreadBudget`], including those of hung calls. Further calls fail at once.
const THREADS_MAX: usize = 2 * CALLS_MAX;

/// The first and the longest delay before a failed start is repeated.
const RESTART_DELAY_MIN: Duration = Duration::from_secs(1);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(16);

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

/// The state in which a call leaves its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aftermath {
    Usual,
    /// A `start` or `stop` still runs.
    Hangs,
    /// The `start` has failed, and was cleaned up.
    Unstarted,
}

impl Aftermath {
    fn of<T>(result: &Result<T, Fault>) -> Self {
        match result {
            Err(Fault::Timeout(_)) => Self::Hangs,
            Ok(_) | Err(Fault::Failed(_) | Fault::NoThread(_)) => Self::Usual,
        }
    }
}

/// Limits the threads of one group of [`Duty`] methods.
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
    duty: Arc<dyn Duty>,
    timeout: Duration,
    spawn: Spawn,
    /// The budget of `prepare`, `abandon`, `follow` and `unfollow`. If they hang, the peer keeps running.
    preparation: ThreadBudget,
    /// The budget of `start` and `stop`, which hung preparations must not starve.
    ownership: ThreadBudget,
    /// Resolves at the end of each shard's latest call.
    latest_calls: Arc<Mutex<HashMap<ShardKey, oneshot::Receiver<Aftermath>>>>,
    /// The shards that are meant to be served. Removing one ends the repetition of its start.
    wanted: Arc<Mutex<HashMap<ShardKey, oneshot::Sender<()>>>>,
    ends_on_failed_start: bool,
    /// The first fault that ends the peer.
    failure: watch::Sender<Option<Error>>,
}

impl IsolatedDuty {
    pub(super) fn new(
        duty: Arc<dyn Duty>,
        timeout: Duration,
        spawn: Spawn,
        failure: watch::Sender<Option<Error>>,
    ) -> Self {
        Self {
            duty,
            timeout,
            spawn,
            preparation: ThreadBudget::new(),
            ownership: ThreadBudget::new(),
            latest_calls: Arc::default(),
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

    /// Calls [`Duty::failed`]. It has its own budget, because hung calls may have exhausted the others.
    pub(super) async fn report_failure(&self, error: Error) {
        let budget = ThreadBudget::new();
        if let Err(fault) = self.call_blocking(&budget, move |duty| duty.failed(&error)).await {
            tracing::error!(%fault, "`Duty::failed` did not complete");
        }
    }

    /// Queues a call for a shard. Returns a future that resolves when the previous call ends, and a sender to drop when
    /// this one ends.
    fn enqueue(&self, shard: &ShardKey) -> (impl Future<Output = Aftermath> + use<>, oneshot::Sender<Aftermath>) {
        let (end, ended) = oneshot::channel();
        let previous = self.latest_calls.lock().insert(shard.clone(), ended);
        let previous = async move {
            match previous {
                Some(previous) => previous.await.unwrap_or(Aftermath::Usual),
                None => Aftermath::Usual,
            }
        };
        (previous, end)
    }

    /// Runs `begin` on a thread, and then awaits the future that it returns. One deadline covers both.
    async fn call<F>(
        &self,
        budget: &ThreadBudget,
        begin: impl FnOnce(&dyn Duty) -> F + Send + 'static,
    ) -> Result<F::Output, Fault>
    where
        F: Future + Send + 'static,
    {
        let call_permit = budget.calls.acquire().await;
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
            drop(call_permit);
            let future = begun.map_err(panicked)?;
            AssertUnwindSafe(future).catch_unwind().await.map_err(panicked)
        };
        let result = tokio::time::timeout(self.timeout, result).await;
        result.unwrap_or(Err(Fault::Timeout(self.timeout)))
    }

    async fn call_blocking(
        &self,
        budget: &ThreadBudget,
        call: impl FnOnce(&dyn Duty) + Send + 'static,
    ) -> Result<(), Fault> {
        self.call(budget, |duty| {
            call(duty);
            ready(())
        })
        .await
    }

    /// Queues a call whose failure is only logged.
    fn notify(&self, shard: &ShardKey, method: &'static str, call: impl FnOnce(&dyn Duty, &ShardKey) + Send + 'static) {
        let (this, shard, (previous, end)) = (self.clone(), shard.clone(), self.enqueue(shard));
        tokio::spawn(async move {
            previous.await;
            let key = shard.clone();
            if let Err(fault) = this
                .call_blocking(&this.preparation, move |duty| call(duty, &key))
                .await
            {
                tracing::error!(%shard, %fault, "`Duty::{method}` did not complete");
            }
            drop(end);
        });
    }

    /// Calls `start` until it succeeds, ends the peer, or `unwanted` resolves.
    async fn start_until(
        &self,
        shard: &ShardKey,
        token: Token,
        serving: &Serving,
        mut unwanted: oneshot::Receiver<()>,
    ) -> Aftermath {
        let mut delay = RESTART_DELAY_MIN;
        loop {
            let key = shard.clone();
            let started = self
                .call(&self.ownership, move |duty| ready(duty.try_start(&key, token)))
                .await;
            let started = started.and_then(|result| result.map_err(|error| Fault::Failed(format!("failed: {error}"))));
            match &started {
                Ok(()) => serving.mark_started(shard),
                Err(Fault::Failed(why)) if !self.ends_on_failed_start => {
                    tracing::error!(%shard, "cannot start the shard: `Duty::start` {why}; retrying");
                    serving.record_failure(shard, Call::Start, &format!("`Duty::start` {why}"));
                    // The shard was never claimed, so a cleanup that fails leaves no owner behind.
                    if Aftermath::of(&self.call_stop(shard, token, Why::Lost).await) == Aftermath::Hangs {
                        return Aftermath::Hangs;
                    }
                    if tokio::time::timeout(delay, &mut unwanted).await.is_ok() {
                        return Aftermath::Unstarted;
                    }
                    delay = (delay * 2).min(RESTART_DELAY_MAX);
                    continue;
                }
                Err(fault) => self.end_member("start", shard, fault),
            }
            return Aftermath::of(&started);
        }
    }

    async fn call_stop(&self, shard: &ShardKey, token: Token, why: Why) -> Result<(), Fault> {
        let key = shard.clone();
        let result = self
            .call(&self.ownership, move |duty| duty.stop(&key, token, why))
            .await;
        // While `stop` hangs, the shard can neither move nor restart, so the peer fails.
        if let Err(fault @ (Fault::Timeout(_) | Fault::NoThread(_))) = &result {
            self.end_member("stop", shard, fault);
        }
        result
    }

    fn end_member(&self, method: &str, shard: &ShardKey, fault: &Fault) {
        let detail = format!("cannot {method} shard {shard}: `Duty::{method}` {fault}");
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
    fn prepare(&self, shard: &ShardKey, owner: Option<Owner>) -> BoxFuture<'static, Result<(), String>> {
        let (this, shard, (previous, end)) = (self.clone(), shard.clone(), self.enqueue(shard));
        Box::pin(async move {
            previous.await;
            let result = this
                .call(&this.preparation, move |duty| duty.prepare_from(&shard, owner.as_ref()))
                .await;
            drop(end);
            result.unwrap_or_else(|fault| Err(format!("`Duty::prepare` {fault}")))
        })
    }

    fn abandon(&self, shard: &ShardKey) {
        self.notify(shard, "abandon", |duty, shard| duty.abandon(shard));
    }

    fn follow(&self, shard: &ShardKey, owner: Option<Owner>) {
        match owner {
            Some(owner) => self.notify(shard, "follow", move |duty, shard| duty.follow(shard, &owner)),
            None => self.notify(shard, "unfollow", |duty, shard| duty.unfollow(shard)),
        }
    }

    fn start(&self, shard: &ShardKey, token: Token, serving: &Serving) {
        let (this, shard, (previous, end)) = (self.clone(), shard.clone(), self.enqueue(shard));
        let (serving, (wanted, unwanted)) = (serving.clone(), oneshot::channel());
        self.wanted.lock().insert(shard.clone(), wanted);
        tokio::spawn(async move {
            let aftermath = match previous.await {
                Aftermath::Hangs => Aftermath::Hangs,
                Aftermath::Usual | Aftermath::Unstarted => this.start_until(&shard, token, &serving, unwanted).await,
            };
            end.send(aftermath).ok();
        });
    }

    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, Result<(), String>> {
        let (this, shard, (previous, end)) = (self.clone(), shard.clone(), self.enqueue(shard));
        self.wanted.lock().remove(&shard);
        Box::pin(async move {
            let result = match previous.await {
                Aftermath::Usual => this.call_stop(&shard, token, why).await,
                Aftermath::Hangs => Err(Fault::Timeout(this.timeout)),
                Aftermath::Unstarted => Ok(()),
            };
            end.send(Aftermath::of(&result)).ok();
            result.map_err(|fault| format!("`Duty::stop` {fault}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    };

    use tokio::time::Instant;

    use super::*;

    /// A duty whose `prepare` and `abandon` block until the gate is set.
    #[derive(Default)]
    struct GatedDuty {
        gate: OnceLock<()>,
        calls: AtomicUsize,
    }

    impl GatedDuty {
        fn block(&self) {
            self.calls.fetch_add(1, Ordering::SeqCst);
            self.gate.wait();
        }
    }

    impl Duty for GatedDuty {
        fn prepare(&self, _: &ShardKey) -> BoxFuture<'static, Result<(), String>> {
            self.block();
            Box::pin(async { Ok(()) })
        }

        fn abandon(&self, _: &ShardKey) {
            self.block();
        }

        fn start(&self, _: &ShardKey, _: Token) {}

        fn stop(&self, _: &ShardKey, _: Token, _: Why) -> BoxFuture<'static, ()> {
            Box::pin(async {})
        }
    }

    fn isolated_duty() -> (Arc<GatedDuty>, IsolatedDuty) {
        let duty = Arc::new(GatedDuty::default());
        let failure = watch::Sender::new(None);
        let isolated = IsolatedDuty::new(duty.clone(), Duration::from_secs(60), Arc::new(spawn_thread), failure);
        (duty, isolated)
    }

    fn key(shard: u32) -> ShardKey {
        let namespace = "demo".into();
        ShardKey { namespace, shard }
    }

    #[tokio::test(start_paused = true)]
    async fn hung_preparations_use_bounded_threads_and_do_not_starve_start_or_stop() {
        let ((duty, isolated), shard) = (isolated_duty(), key(0));
        for _ in 0..THREADS_MAX / 2 {
            isolated.abandon(&shard);
            let refusal = isolated.prepare(&shard, None).await.unwrap_err();
            assert!(refusal.contains("did not finish"), "{refusal}");
        }
        let began = Instant::now();
        isolated.abandon(&shard);
        let refusal = isolated.prepare(&shard, None).await.unwrap_err();
        assert_eq!(refusal, "`Duty::prepare` got no thread: too many earlier calls hang");
        assert_eq!(began.elapsed(), Duration::ZERO);

        // Paused time would skip to the deadline before a thread could return.
        tokio::time::resume();
        isolated.start(&shard, Token::default(), &Serving::default());
        assert!(isolated.stop(&shard, Token::default(), Why::Leaving).await.is_ok());
        assert!(isolated.failure.borrow().is_none());

        duty.gate.set(()).unwrap();
        let all_threads = isolated.preparation.threads.acquire_many(THREADS_MAX as u32);
        drop(all_threads.await.unwrap());
        assert_eq!(duty.calls.load(Ordering::SeqCst), THREADS_MAX);
        assert_eq!(isolated.prepare(&shard, None).await, Ok(()));
    }

    #[tokio::test]
    async fn burst_of_abandons_waits_for_threads_and_loses_no_call() {
        let (duty, isolated) = isolated_duty();
        let shards: Vec<ShardKey> = (0..2 * THREADS_MAX as u32).map(key).collect();
        for shard in &shards {
            isolated.abandon(shard);
        }
        while duty.calls.load(Ordering::SeqCst) < CALLS_MAX {
            tokio::task::yield_now().await;
        }
        duty.gate.set(()).unwrap();
        for shard in &shards {
            // Each `stop` waits for its shard's `abandon`.
            assert!(isolated.stop(shard, Token::default(), Why::Leaving).await.is_ok());
        }
        assert_eq!(duty.calls.load(Ordering::SeqCst), shards.len());
    }
}
