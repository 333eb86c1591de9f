//! Calls a member's [`Duty`] so that a call that panics or hangs delays neither heartbeats nor other shards.

use std::{
    collections::HashMap,
    future::{Future, ready},
    io,
    panic::AssertUnwindSafe,
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, oneshot, watch},
};

use crate::{
    Error, duration,
    peer::{Duty, Owner, Serving, ShardKey, Why, callbacks::Callbacks},
    shards::Token,
};

/// Calls that run on threads at once. Preparations take at most half of them.
const THREADS_MAX: usize = 128;

/// Runs a function that may block.
pub(in crate::peer) type Spawn = fn(Box<dyn FnOnce() + Send>) -> io::Result<()>;

/// Uses a detached thread: a hung call in Tokio's blocking pool would keep the process from exiting.
pub(super) fn spawn_thread(call: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("meshkit-duty".to_owned());
    thread.spawn(call).map(drop)
}

#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error("panicked")]
    Panic,
    #[error("did not finish within {}", duration::format(*.0))]
    Timeout(Duration),
    #[error("got no thread: {0}")]
    NoThread(io::Error),
}

#[derive(Clone)]
pub(super) struct Isolated {
    duty: Arc<dyn Duty>,
    timeout: Duration,
    spawn: Spawn,
    threads: Arc<Semaphore>,
    /// Resolves at the end of each shard's latest call: to true if a `start` or `stop` hangs.
    latest_calls: Arc<Mutex<HashMap<ShardKey, oneshot::Receiver<bool>>>>,
    /// The first fault that ends the member.
    failure: watch::Sender<Option<Error>>,
}

impl Isolated {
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
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            latest_calls: Arc::default(),
            failure,
        }
    }

    /// Calls [`Duty::failed`].
    pub(super) async fn report_failure(&self, error: Error) {
        if let Err(fault) = self.call_blocking(move |duty| duty.failed(&error)).await {
            tracing::error!(%fault, "`Duty::failed` did not complete");
        }
    }

    /// Queues a call for a shard. Returns the end of the previous call, and a sender to drop at the end of this one.
    fn enqueue(&self, shard: &ShardKey) -> (impl Future<Output = bool> + use<>, oneshot::Sender<bool>) {
        let (end, ended) = oneshot::channel();
        let previous = self.latest_calls.lock().insert(shard.clone(), ended);
        let previous = async move {
            match previous {
                Some(previous) => previous.await.unwrap_or(false),
                None => false,
            }
        };
        (previous, end)
    }

    /// Runs `begin` on a thread, and then awaits the future that it returns. One deadline covers both.
    async fn call<F>(&self, begin: impl FnOnce(&dyn Duty) -> F + Send + 'static) -> Result<F::Output, Fault>
    where
        F: Future + Send + 'static,
    {
        let permit = self.threads.acquire().await;
        let (duty, runtime) = (Arc::clone(&self.duty), Handle::current());
        let (sender, receiver) = oneshot::channel();
        let thread = move || {
            let _runtime = runtime.enter();
            sender.send(begin(&*duty)).ok();
        };
        (self.spawn)(Box::new(thread)).map_err(Fault::NoThread)?;
        let result = async {
            let future = receiver.await.map_err(|_| Fault::Panic)?;
            drop(permit);
            AssertUnwindSafe(future).catch_unwind().await.map_err(|_| Fault::Panic)
        };
        let result = tokio::time::timeout(self.timeout, result).await;
        result.unwrap_or(Err(Fault::Timeout(self.timeout)))
    }

    async fn call_blocking(&self, call: impl FnOnce(&dyn Duty) + Send + 'static) -> Result<(), Fault> {
        self.call(|duty| {
            call(duty);
            ready(())
        })
        .await
    }

    fn end_member(&self, method: &str, shard: &ShardKey, fault: &Fault) {
        let detail = format!("cannot {method} shard {shard}: `Duty::{method}` {fault}");
        let error = match fault {
            Fault::Timeout(_) => Error::deadline(detail, "make the call faster, or raise `Join::callback_timeout`"),
            Fault::Panic | Fault::NoThread(_) => Error::local("internal", tonic::Code::Internal, detail, ""),
        };
        self.failure.send_modify(|first| {
            first.get_or_insert(error);
        });
    }
}

impl Callbacks for Isolated {
    fn prepare(&self, shard: &ShardKey, owner: Option<Owner>) -> BoxFuture<'static, Result<(), String>> {
        let (this, shard, (previous, end)) = (self.clone(), shard.clone(), self.enqueue(shard));
        Box::pin(async move {
            previous.await;
            let result = this.call(move |duty| duty.prepare_from(&shard, owner.as_ref())).await;
            drop(end);
            result.unwrap_or_else(|fault| Err(format!("`Duty::prepare` {fault}")))
        })
    }

    fn abandon(&self, shard: &ShardKey) {
        let (this, shard, (previous, end)) = (self.clone(), shard.clone(), self.enqueue(shard));
        tokio::spawn(async move {
            previous.await;
            let key = shard.clone();
            if let Err(fault) = this.call_blocking(move |duty| duty.abandon(&key)).await {
                tracing::error!(%shard, %fault, "`Duty::abandon` did not complete");
            }
            drop(end);
        });
    }

    fn start(&self, shard: &ShardKey, token: Token, serving: &Serving) {
        let (this, shard, (previous, end)) = (self.clone(), shard.clone(), self.enqueue(shard));
        let serving = serving.clone();
        tokio::spawn(async move {
            let stop_hangs = previous.await;
            if stop_hangs {
                end.send(true).ok();
                return;
            }
            let key = shard.clone();
            let result = this.call_blocking(move |duty| duty.start(&key, token)).await;
            match &result {
                Ok(()) => serving.mark_started(&shard),
                Err(fault) => this.end_member("start", &shard, fault),
            }
            end.send(matches!(result, Err(Fault::Timeout(_)))).ok();
        });
    }

    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, bool> {
        let (this, shard, (previous, end)) = (self.clone(), shard.clone(), self.enqueue(shard));
        Box::pin(async move {
            let previous_hangs = previous.await;
            if previous_hangs {
                end.send(true).ok();
                return false;
            }
            let key = shard.clone();
            let result = this.call(move |duty| duty.stop(&key, token, why)).await;
            // The shard could neither move nor start again beside a hung call.
            if let Err(fault @ (Fault::Timeout(_) | Fault::NoThread(_))) = &result {
                this.end_member("stop", &shard, fault);
            }
            end.send(matches!(result, Err(Fault::Timeout(_)))).ok();
            result.is_ok()
        })
    }
}
