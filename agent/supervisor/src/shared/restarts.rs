//! Restarts a service before a shard that it remembers leaves, so that it saves while it still owns all its keys.
//!
//! Agents take turns in the order of their waiting moves, which all of them see in the shard map.
//! An agent keeps its oldest move waiting until its service is back.

use std::{sync::Arc, time::Duration};

use agent_relay::custody::{ALL, Gate};
use api_client::{
    Router,
    peer::{DrainGuard, Serving, Shard},
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared, WeakShared},
};
use parking_lot::Mutex;
use proto::v1::shard::Status;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Service;
use crate::machine::Reason;

/// The pause before each look at the shard map. Moves that began together arrive in it, and share one restart.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The longest wait for a turn, and for the new process. Both end before the default timeout of a move's step.
const TURN_WITHIN: Duration = Duration::from_secs(40);
const RELEASE_WITHIN: Duration = Duration::from_secs(55);

type RestartFuture = BoxFuture<'static, Result<Restart, String>>;

/// A restart whose old process has exited.
#[derive(Clone)]
struct Restart {
    /// Stays closed until the leaving shards have stopped, so that the new process never sees them.
    gate: Arc<Gate>,
    /// The shard whose move holds this agent's turn.
    oldest: u32,
    started: Shared<BoxFuture<'static, ()>>,
}

pub(super) struct Restarts {
    service: Arc<Service>,
    router: Router,
    current: Mutex<Option<WeakShared<RestartFuture>>>,
}

impl Restarts {
    pub fn new(service: Arc<Service>, router: Router) -> Arc<Self> {
        Arc::new(Self {
            service,
            router,
            current: Mutex::default(),
        })
    }

    /// Waits until no live process remembers a shard.
    pub async fn before_move(self: Arc<Self>, shard: Shard) -> Result<DrainGuard, String> {
        let deadline = Instant::now() + RELEASE_WITHIN;
        if !self.service.remembers(&shard) {
            let guard = Arc::clone(&self.service.custody).before_move(shard.clone()).await?;
            if !self.service.remembers(&shard) {
                return Ok(guard);
            }
        }
        let restart = self.join_restart(shard.key.shard).await?;
        if restart.oldest == shard.key.shard {
            timeout_at(deadline, restart.started).await.ok();
        }
        Ok(Box::new(restart.gate))
    }

    fn join_restart(self: &Arc<Self>, shard: u32) -> Shared<RestartFuture> {
        let mut current = self.current.lock();
        current.as_ref().and_then(WeakShared::upgrade).unwrap_or_else(|| {
            let restart = Arc::clone(self).restart(shard).boxed().shared();
            *current = restart.downgrade();
            restart
        })
    }

    async fn restart(self: Arc<Self>, shard: u32) -> Result<Restart, String> {
        let turn = timeout(TURN_WITHIN, self.wait_for_turn(shard)).await;
        let oldest = turn.map_err(|_| "other agents are still restarting their services")?;
        let restarting = Arc::clone(&self.service.restarting).lock_owned().await;
        let gate = Arc::new(self.service.custody.drain(ALL).await?);
        tracing::info!("restarting the service, which remembers a shard that leaves");
        let pause = self.service.custody.serving.get().map(Serving::pause_load);
        // The tasks finish the restart even if the moves are cancelled.
        let exited = tokio::spawn(async move {
            self.service.end_process(Reason::Awaited).await;
            let closed = Arc::clone(&gate);
            let started = tokio::spawn(async move {
                self.service.start_again().await.ok();
                drop((closed, restarting, pause));
            });
            Restart {
                gate,
                oldest,
                started: started.map(drop).boxed().shared(),
            }
        });
        exited.await.map_err(|error| error.to_string())
    }

    /// Waits until the owner of `shard` has the oldest move. Returns that move's shard.
    async fn wait_for_turn(&self, shard: u32) -> u32 {
        let mut peer = None;
        loop {
            sleep(CHECK_EVERY).await;
            let (_, cells) = self.router.map().shards();
            peer = peer.or_else(|| cells.iter().find(|cell| cell.shard == shard)?.owner.clone());
            let moving = cells.iter().filter(|cell| cell.status == Status::Moving);
            if let Some(oldest) = moving.min_by_key(|cell| (cell.changed_revision, cell.shard))
                && oldest.owner == peer
            {
                return oldest.shard;
            }
        }
    }
}
