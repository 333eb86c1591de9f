//! The [pool](super::pool) with one process for each owned shard.

use std::{collections::BTreeMap, sync::Arc};

use agent_relay::{Backend, Backends, OwnedKey};
use api_client::{
    peer::{Listener, Owner, Shard, StopReason},
    shards::Token,
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Semaphore};

use super::{
    launcher::{Job, Launcher},
    pool::{Pool, Stopper, stop_processes},
    shard_process::{Routes, ShardProcess},
    upstream::{Upstream, Upstreams},
};
use crate::telemetry::{self, Figures};

pub(crate) struct PerShard {
    launcher: Arc<Launcher>,
    /// Present if the processes take requests.
    routes: Option<Arc<Routes>>,
    running: Arc<Mutex<BTreeMap<Shard, Stopper>>>,
}

impl PerShard {
    pub fn new(launcher: &Arc<Launcher>) -> Arc<Self> {
        let routes = launcher.options.listen.map(|_| Routes {
            line: Semaphore::new(1),
            ready: Mutex::default(),
        });
        Arc::new(Self {
            launcher: Arc::clone(launcher),
            routes: routes.map(Arc::new),
            running: Arc::default(),
        })
    }

    /// Blocks until the peer has joined.
    fn job_for(&self, shard: &Shard, token: Token) -> Job {
        let namespace = shard.key.namespace.to_string();
        let number = shard.key.shard.to_string();
        let mut variables = vec![
            ("MESH_NAMESPACE", namespace.clone()),
            ("MESH_SHARD", number.clone()),
            ("MESH_FENCING_TOKEN", token.to_string()),
            ("MESH_FENCE", token.fence()),
        ];
        if shard.is_elastic() {
            variables.push(("MESH_RANGE", shard.range.to_string()));
        }

        let custody = &self.launcher.custody;
        Job {
            member: Handle::current().block_on(self.launcher.member.wait()).clone(),
            placeholders: vec![("{shard}", number), ("{namespace}", namespace)],
            variables,
            // Only the ownership of the agent's own namespace is known.
            needs_lease: custody.is_exclusive || custody.keys_of(shard).is_none(),
            gate: None,
            fence: None,
        }
    }
}

impl Pool for PerShard {
    fn processes(&self, shard: Option<&Shard>) -> Vec<Stopper> {
        let running = self.running.lock();
        match shard {
            Some(shard) => running.get(shard).cloned().into_iter().collect(),
            None => running.values().cloned().collect(),
        }
    }
}

impl Backends for PerShard {
    fn find(&self, key: Option<OwnedKey<'_>>) -> Backend {
        let ready = self.routes.as_ref().map(|routes| routes.ready.lock());
        Upstream::backend(ready.as_ref().and_then(|ready| ready.get(&key?.claim.shard.shard)))
    }
}

impl Upstreams for PerShard {
    fn telemetry(&self) -> Figures {
        let Some(routes) = &self.routes else {
            return Figures::new();
        };
        telemetry::sum(routes.ready.lock().values().map(|upstream| &upstream.telemetry))
    }
}

impl Listener for PerShard {
    fn prepare(&self, shard: &Shard, _: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        ready(self.launcher.options.check_shard(shard)).boxed()
    }

    fn start(&self, shard: &Shard, token: Token) -> Result<(), String> {
        self.launcher.options.check_shard(shard)?;
        let process = ShardProcess {
            launcher: Arc::clone(&self.launcher),
            job: self.job_for(shard, token),
            shard: shard.clone(),
            token,
            routes: self.routes.clone(),
        };
        let (stopper, orders) = Stopper::new(token);
        self.running.lock().insert(shard.clone(), stopper);
        process.spawn(orders);
        Ok(())
    }

    fn stop(&self, shard: &Shard, _: Token, _: StopReason) -> BoxFuture<'static, ()> {
        let running = Arc::clone(&self.running);
        let shard = shard.clone();
        stop_processes(self.processes(Some(&shard)), self.launcher.options.routing.drain)
            .map(move |()| drop(running.lock().remove(&shard)))
            .boxed()
    }
}
