//! The steps before a shard leaves the one process of a service.

use std::{future::pending, sync::Arc, time::Duration};

use agent_keeper::foreign;
use agent_relay::custody::{ALL, DrainResult, KEYS, Purpose};
use api_client::{
    Router,
    peer::{Blocker, Drain, DrainGuard, Shard, StopReason},
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Service, restarts::Restarts};
use crate::machine::Reason;

/// The time for moves after the service's end. A shard whose last move failed would wait much longer, and is not served.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(1);

/// The steps before a shard leaves a [`Service`].
#[derive(Clone)]
pub struct Departure {
    service: Arc<Service>,
    restarts: Option<Arc<Restarts>>,
    /// True if a stopping agent ends its service before any shard leaves, because it may save at `SIGTERM`.
    ends_service_first: bool,
    /// The start and the end of that.
    ending: CancellationToken,
    ended: CancellationToken,
}

impl Departure {
    /// The router shows the moves of other peers, with which this one takes turns.
    pub fn new(service: Arc<Service>, router: Router) -> Self {
        let exits_first = service.custody.limits.exits_first;
        Self {
            restarts: exits_first.then(|| Restarts::new(Arc::clone(&service), router)),
            ends_service_first: service.settings.may_save_at_exit,
            service,
            ending: CancellationToken::new(),
            ended: CancellationToken::new(),
        }
    }

    async fn end_service(&self, result: DrainResult) {
        if result == DrainResult::Overdue {
            let requests = self.service.custody.count_requests(&ALL);
            tracing::warn!(requests, "requests still run after --stop-timeout: ending the service");
        }
        self.service.stop(Reason::Awaited).await;
    }
}

impl Drain for Departure {
    fn before_move(&self, shard: &Shard) -> BoxFuture<'static, Result<DrainGuard, String>> {
        // A refused command may have a process that nothing can end, so its shards must stay.
        if let Some(refusal) = foreign::refusal() {
            return ready(Err(refusal.detail.clone())).boxed();
        }

        let (this, custody) = (self.clone(), Arc::clone(&self.service.custody));
        let drained = match self.restarts.clone().filter(|_| custody.keys_of(shard).is_some()) {
            Some(restarts) => restarts.before_move(shard.clone()).boxed(),
            None => custody.before_move(shard.clone()).boxed(),
        };
        Box::pin(async move {
            if let Some(drained) = this.ending.run_until_cancelled(drained).await {
                return drained;
            }
            this.ended.cancelled().await;
            Ok(Box::new(()))
        })
    }

    fn before_stop(&self, shard: &Shard, reason: StopReason) -> BoxFuture<'static, ()> {
        Arc::clone(&self.service)
            .before_shard_stop(shard.clone(), reason)
            .boxed()
    }

    fn blocker(&self, shard: &Shard) -> Option<Blocker> {
        self.service.custody.blocker(shard)
    }

    fn on_hand_over(&self, deadline: Instant) {
        if self.service.custody.begin_hand_over(deadline) && self.ends_service_first {
            self.ending.cancel();
            let (this, gate) = (self.clone(), self.service.custody.add_gate(ALL, Purpose::Move));
            tokio::spawn(async move {
                this.end_service(gate.drained().await).await;
                this.ended.cancel();
                // Requests wait at the gate until their shards have left.
                pending::<()>().await;
            });
        }
    }

    fn until_stopped(&self) -> BoxFuture<'static, ()> {
        self.ended
            .clone()
            .cancelled_owned()
            .then(|()| sleep(HAND_OVER_WITHIN))
            .boxed()
    }

    fn before_leave(&self) -> BoxFuture<'static, DrainGuard> {
        let this = self.clone();
        Box::pin(async move {
            if this.ends_service_first {
                this.ended.cancelled().await;
            }
            let gate = this.service.custody.add_gate(KEYS, Purpose::Move);
            if gate.drained().await == DrainResult::Overdue {
                this.end_service(DrainResult::Overdue).await;
            }
            Box::new(gate) as DrainGuard
        })
    }
}
