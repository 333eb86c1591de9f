//! A pool has a process for each shard or for each key. Such a process has exited before its shard leaves.

use std::{ops::RangeBounds, sync::Arc};

use agent_keeper::foreign;
use agent_relay::{
    Backends,
    custody::{KEYS, Purpose},
};
use api_client::{
    peer::{Blocker, Drain, DrainGuard, Listener, Shard, StopReason},
    shards::Token,
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use tokio::time::Instant;

use crate::{
    context::Context,
    driver::{Role, Supervisor},
    machine::Reason,
    telemetry::Figures,
};

/// The processes of single shards, or of single keys.
pub trait Pool: Listener + Backends {
    /// Stops the processes of one shard, or else all. The result resolves once they have exited.
    fn stop_processes(&self, shard: Option<&Shard>, reason: Reason) -> BoxFuture<'static, ()>;

    /// Turns the stops of a shard's processes into kills, except for those whose token `may_save`. Returns true if all may.
    fn decide_saves(&self, shard: &Shard, may_save: &dyn Fn(Token) -> bool) -> bool;

    /// Returns true if a request starts a stopped process again, so that a stop does no harm if its move is cancelled.
    fn starts_on_demand(&self) -> bool;

    /// Returns the figures for the next heartbeat.
    fn telemetry(&self) -> Figures;
}

/// Stops some subjects' processes together, waits for their exit, and tells the mesh of those that may not have saved.
pub(crate) fn stop_and_report<R: Role>(
    supervisor: &Supervisor<R>,
    subjects: impl RangeBounds<R::Subject> + Clone,
    reason: Reason,
) -> BoxFuture<'static, ()> {
    let ended = supervisor.stop(subjects, reason);
    let context = Arc::clone(&supervisor.context);
    Box::pin(async move {
        if ended.await.iter().any(|outcome| outcome.unsaved.is_some()) {
            context.send_reports().await;
        }
    })
}

/// The steps before a shard leaves a pool.
pub struct PoolDrain {
    context: Arc<Context>,
    pool: Arc<dyn Pool>,
}

impl PoolDrain {
    /// Returns the steps for this pool.
    pub fn new(context: &Arc<Context>, pool: Arc<dyn Pool>) -> Arc<Self> {
        let context = Arc::clone(context);
        Arc::new(Self { context, pool })
    }

    /// Decides if a stopping shard's processes may save: only if the next owner waits for their exit.
    /// Returns true if all may.
    fn decide_saves(&self, shard: &Shard, reason: StopReason) -> bool {
        let Some(member) = self.context.member.get() else {
            return true;
        };

        let serving = member.serving();
        self.pool.decide_saves(shard, &|token| {
            // The next owner may be this peer, under the token of a new epoch.
            let continues = reason == StopReason::Token && serving.continued_token(token) != token;
            continues || serving.is_stop_awaited(shard, reason)
        })
    }
}

impl Drain for PoolDrain {
    fn before_move(&self, shard: &Shard) -> BoxFuture<'static, Result<DrainGuard, String>> {
        // A refused command may have a process that nothing can end, so its shards must stay.
        if let Some(refusal) = foreign::refusal() {
            return ready(Err(refusal.detail.clone())).boxed();
        }

        let drained = Arc::clone(&self.context.custody).before_move(shard.clone());
        let pool = Arc::clone(&self.pool);
        let shard = shard.clone();
        Box::pin(async move {
            let gate = drained.await?;
            // Requests wait at this gate for longer than for a new owner, so one key's slow save fails no other key.
            if pool.starts_on_demand() {
                pool.stop_processes(Some(&shard), Reason::Awaited).await;
            }
            Ok(gate)
        })
    }

    fn before_stop(&self, shard: &Shard, reason: StopReason) -> BoxFuture<'static, ()> {
        // A shard that is lost under a running lease, as with the hand-off `overlap`, still finishes its requests.
        if self.decide_saves(shard, reason) || reason == StopReason::Lost {
            Arc::clone(&self.context.custody)
                .before_stop(shard.clone(), reason)
                .boxed()
        } else {
            ready(()).boxed()
        }
    }

    fn blocker(&self, shard: &Shard) -> Option<Blocker> {
        self.context.custody.blocker(shard)
    }

    fn on_hand_over(&self, deadline: Instant) {
        if self.context.custody.begin_hand_over(deadline) {
            self.context.forget_failed_stops();
        }
    }

    fn before_leave(&self) -> BoxFuture<'static, DrainGuard> {
        let pool = Arc::clone(&self.pool);
        let context = Arc::clone(&self.context);
        let gate = context.custody.add_gate(KEYS, Purpose::Move);
        Box::pin(async move {
            gate.drained().await;
            pool.stop_processes(None, Reason::Awaited).await;
            context.send_reports().await;
            Box::new(gate) as DrainGuard
        })
    }
}
