//! One process for each owned shard. It has exited before its shard leaves.

use std::{collections::BTreeMap, num::NonZero, sync::Arc, thread::available_parallelism, time::Duration};

use api_client::{
    peer::{Blocker, Claim, Drain, DrainGuard, Listener, Member, Owner, Shard, StopReason},
    shards::Token,
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all, ready},
};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, SetOnce, watch},
    time::Instant,
};

use super::{
    shard_process::{Routes, ShardProcess},
    upstream::{Upstream, Upstreams},
};
use crate::{
    custody::{Custody, KEYS, Purpose},
    options::AgentOptions,
};

/// Stops a shard's process, with this time between `SIGTERM` and `SIGKILL`. It closes once the process has exited.
type Stopper = watch::Sender<Duration>;

pub(crate) struct PerShard {
    options: Arc<AgentOptions>,
    custody: Arc<Custody>,
    /// Present if the processes take requests.
    routes: Option<Arc<Routes>>,
    /// Shards may start before the join has returned.
    pub member: SetOnce<Member>,
    running: Arc<Mutex<BTreeMap<Shard, (Token, Stopper)>>>,
}

async fn stop_processes(stoppers: Vec<(Token, Stopper)>, grace: Duration) {
    stoppers.iter().for_each(|(_, stopper)| _ = stopper.send(grace));
    join_all(stoppers.iter().map(|(_, stopper)| stopper.closed())).await;
}

impl PerShard {
    pub fn new(options: &Arc<AgentOptions>, custody: &Arc<Custody>) -> Arc<Self> {
        let routes = options.listen.map(|_| Routes {
            custody: Arc::clone(custody),
            health: options.health.clone(),
            starts: Semaphore::new(available_parallelism().map_or(1, NonZero::get)),
            line: Semaphore::new(1),
            ready: Mutex::default(),
        });
        Arc::new(Self {
            options: Arc::clone(options),
            custody: Arc::clone(custody),
            routes: routes.map(Arc::new),
            member: SetOnce::new(),
            running: Arc::default(),
        })
    }

    /// Returns true if the next owner waits for the stop. That may be this peer, under the token of a new epoch.
    fn is_planned(&self, shard: &Shard, reason: StopReason) -> bool {
        let token = self.running.lock().get(shard).map(|(token, _)| *token);
        match (reason, token.zip(self.member.get())) {
            (StopReason::Token, Some((token, member))) => member.serving().continued_token(token) != token,
            _ => matches!(reason, StopReason::Moving | StopReason::Leaving | StopReason::Resized),
        }
    }

    /// Kills all processes, and waits for their end.
    pub async fn kill_all(&self) {
        let all = Vec::from_iter(self.running.lock().values().cloned());
        stop_processes(all, Duration::ZERO).await;
    }
}

impl Upstreams for PerShard {
    fn for_key(&self, key: Option<(&Claim, u64)>) -> Option<Arc<Upstream>> {
        self.routes.as_ref()?.ready.lock().get(&key?.0.shard.shard).cloned()
    }
}

impl Listener for PerShard {
    fn prepare(&self, shard: &Shard, _: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        ready(self.options.check_shard(shard)).boxed()
    }

    fn start(&self, shard: &Shard, token: Token) -> Result<(), String> {
        self.options.check_shard(shard)?;
        let process = ShardProcess {
            member: Handle::current().block_on(self.member.wait()).clone(),
            // Only the ownership of the agent's own namespace is known.
            needs_lease: self.custody.is_exclusive || self.custody.scope(shard).is_none(),
            shard: shard.clone(),
            token,
            command: self.options.command.clone(),
            routes: self.routes.clone(),
        };
        let (stopper, stop) = watch::channel(Duration::ZERO);
        self.running.lock().insert(shard.clone(), (token, stopper));
        process.spawn(stop);
        Ok(())
    }

    fn stop(&self, shard: &Shard, _: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        let grace = if self.is_planned(shard, reason) {
            self.options.routing.drain
        } else {
            Duration::ZERO
        };
        let (running, shard) = (Arc::clone(&self.running), shard.clone());
        let stopper = Vec::from_iter(running.lock().get(&shard).cloned());
        stop_processes(stopper, grace)
            .map(move |()| drop(running.lock().remove(&shard)))
            .boxed()
    }
}

impl Drain for PerShard {
    fn before_move(&self, shard: &Shard) -> BoxFuture<'static, Result<DrainGuard, String>> {
        Arc::clone(&self.custody).before_move(shard.clone()).boxed()
    }

    fn before_stop(&self, shard: &Shard, reason: StopReason) -> BoxFuture<'static, ()> {
        match self.is_planned(shard, reason) {
            true => Arc::clone(&self.custody).before_stop(shard.clone()).boxed(),
            false => ready(()).boxed(),
        }
    }

    fn blocker(&self, shard: &Shard) -> Option<Blocker> {
        self.custody.blocker(shard)
    }

    fn on_hand_over(&self, deadline: Instant) {
        self.custody.on_hand_over(deadline);
    }

    fn before_leave(&self) -> BoxFuture<'static, DrainGuard> {
        let (running, grace) = (Arc::clone(&self.running), self.options.routing.drain);
        let gate = self.custody.add_gate(KEYS, Purpose::Move);
        Box::pin(async move {
            gate.verdict().await;
            let all = Vec::from_iter(running.lock().values().cloned());
            stop_processes(all, grace).await;
            Box::new(gate) as DrainGuard
        })
    }
}
