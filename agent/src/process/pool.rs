//! A pool has a process for each shard or for each key. Such a process has exited before its shard leaves.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use agent_keeper::foreign;
use agent_relay::custody::{KEYS, Purpose};
use api_client::{
    peer::{Blocker, Drain, DrainGuard, Listener, Shard, StopReason},
    shards::Token,
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all, ready},
};
use tokio::{sync::watch, time::Instant};

use super::{launcher::Launcher, upstream::Upstreams};

pub(crate) trait Pool: Listener + Upstreams {
    /// Returns the processes of one shard, or else all.
    fn processes(&self, shard: Option<&Shard>) -> Vec<Stopper>;

    /// Returns true if a request starts a stopped process again, so that a stop does no harm if its move is cancelled.
    fn starts_on_demand(&self) -> bool {
        false
    }
}

/// The handle that stops one process of a pool.
#[derive(Clone)]
pub(crate) struct Stopper {
    /// The token under which it has started.
    token: Token,
    /// Its time between `SIGTERM` and `SIGKILL`, once it must stop. The channel closes when it has exited.
    grace: watch::Sender<Option<Duration>>,
    /// False once another peer may own its keys.
    may_save: Arc<AtomicBool>,
}

/// The other end of a [`Stopper`]. Drop it only after the process has exited.
pub(super) struct StopOrders(watch::Receiver<Option<Duration>>);

impl Stopper {
    pub(super) fn new(token: Token) -> (Self, StopOrders) {
        let (grace, orders) = watch::channel(None);
        let may_save = Arc::new(AtomicBool::new(true));
        (Self { token, grace, may_save }, StopOrders(orders))
    }

    /// Begins the stop, or shortens it. The process gets `grace` only if it may still save.
    pub(super) fn order(&self, grace: Duration) {
        let grace = if self.may_save.load(Ordering::Relaxed) {
            grace
        } else {
            Duration::ZERO
        };
        self.grace
            .send_modify(|ordered| *ordered = Some(ordered.unwrap_or(grace).min(grace)));
    }
}

impl StopOrders {
    /// Waits until the process must stop.
    pub async fn grace(&mut self) -> Duration {
        let ordered = self.0.wait_for(Option::is_some).await;
        ordered.ok().and_then(|grace| *grace).unwrap_or_default()
    }

    /// Waits until the process must be killed.
    pub async fn until_kill(&mut self) {
        if self.0.wait_for(|grace| *grace == Some(Duration::ZERO)).await.is_err() {
            pending().await
        }
    }
}

/// Ends processes together, and waits for their exit.
pub(crate) async fn stop_processes(processes: Vec<Stopper>, grace: Duration) {
    processes.iter().for_each(|process| process.order(grace));
    join_all(processes.iter().map(|process| process.grace.closed())).await;
}

/// The steps before a shard leaves a pool.
pub(crate) struct PoolDrain {
    pub launcher: Arc<Launcher>,
    pub pool: Arc<dyn Pool>,
}

impl PoolDrain {
    /// Decides if a stopping shard's processes may save: only if the next owner waits for their exit.
    /// Returns true if all may.
    fn decide_saves(&self, shard: &Shard, reason: StopReason) -> bool {
        let Some(member) = self.launcher.member.get() else {
            return true;
        };

        let serving = member.serving();
        let mut all_may_save = true;
        for process in self.pool.processes(Some(shard)) {
            // The next owner may be this peer, under the token of a new epoch.
            let continues = reason == StopReason::Token && serving.continued_token(process.token) != process.token;
            let may_save = continues || serving.is_stop_awaited(shard, reason);
            process.may_save.store(may_save, Ordering::Relaxed);
            all_may_save &= may_save;
        }
        all_may_save
    }
}

impl Drain for PoolDrain {
    fn before_move(&self, shard: &Shard) -> BoxFuture<'static, Result<DrainGuard, String>> {
        // A refused command may have a process that nothing can end, so its shards must stay.
        if let Some(refusal) = foreign::refusal() {
            return ready(Err(refusal.detail.clone())).boxed();
        }

        let drained = Arc::clone(&self.launcher.custody).before_move(shard.clone());
        let pool = Arc::clone(&self.pool);
        let shard = shard.clone();
        let grace = self.launcher.options.routing.drain;
        Box::pin(async move {
            let gate = drained.await?;
            // Requests wait at this gate for longer than for a new owner, so one key's slow save fails no other key.
            if pool.starts_on_demand() {
                stop_processes(pool.processes(Some(&shard)), grace).await;
            }
            Ok(gate)
        })
    }

    fn before_stop(&self, shard: &Shard, reason: StopReason) -> BoxFuture<'static, ()> {
        // A shard that is lost under a running lease, as with the hand-off `overlap`, still finishes its requests.
        if self.decide_saves(shard, reason) || reason == StopReason::Lost {
            Arc::clone(&self.launcher.custody)
                .before_stop(shard.clone(), reason)
                .boxed()
        } else {
            ready(()).boxed()
        }
    }

    fn blocker(&self, shard: &Shard) -> Option<Blocker> {
        self.launcher.custody.blocker(shard)
    }

    fn on_hand_over(&self, deadline: Instant) {
        if self.launcher.custody.begin_hand_over(deadline) {
            self.launcher.failure_code.store(0, Ordering::Relaxed);
        }
    }

    fn before_leave(&self) -> BoxFuture<'static, DrainGuard> {
        let pool = Arc::clone(&self.pool);
        let grace = self.launcher.options.routing.drain;
        let gate = self.launcher.custody.add_gate(KEYS, Purpose::Move);
        Box::pin(async move {
            gate.drained().await;
            stop_processes(pool.processes(None), grace).await;
            Box::new(gate) as DrainGuard
        })
    }
}
