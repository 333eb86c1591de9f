//! Keeps the process of one shard running, but never beyond the lease.

use std::{collections::BTreeMap, sync::Arc};

use agent_keeper::Child;
use agent_relay::custody::{Gate, Purpose};
use api_client::{
    peer::{Serving, Shard},
    shards::Token,
};
use futures::{FutureExt as _, future::OptionFuture};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::timeout};

use super::{
    launcher::{Job, Launcher, RESTART_DELAY, Run, STABLE_AFTER},
    pool::StopOrders,
    unsaved::report_unsaved,
    upstream::{Ending, Upstream},
};

/// The parts that all processes with requests share.
pub(super) struct Routes {
    /// Lets only one process without requests wait for its turn to start, so that those with requests overtake the others.
    pub line: Semaphore,
    /// The healthy processes, by shard number.
    pub ready: Mutex<BTreeMap<u32, Arc<Upstream>>>,
}

pub(super) struct ShardProcess {
    pub launcher: Arc<Launcher>,
    pub job: Job,
    pub shard: Shard,
    pub token: Token,
    pub routes: Option<Arc<Routes>>,
}

#[derive(Default)]
struct ShardRun {
    run: Run,
    /// Holds the shard's requests until the process is healthy.
    gate: Option<Gate>,
    is_stable: bool,
}

impl ShardProcess {
    /// Runs the command until it must stop. If it fails twice in a short time, the mesh tries its shard elsewhere.
    pub fn spawn(self, mut orders: StopOrders) {
        let mut current = self.next_run();
        let mut delay = RESTART_DELAY.first;
        tokio::spawn(async move {
            loop {
                let why = tokio::select! {
                    biased;
                    _ = orders.grace() => break,
                    why = self.until_failure(&mut current) => why,
                };
                if current.is_stable {
                    delay = RESTART_DELAY.first;
                }
                self.withdraw();
                current.run.kill().await;
                self.forget_work();
                drop(current);

                if delay > RESTART_DELAY.first {
                    self.report(Some(&format!("the command failed again: {why}")));
                }
                tracing::warn!(shard = %self.shard, why, ?delay, "the shard's process has ended: starting it again");
                loop {
                    if timeout(delay, orders.grace()).await.is_ok() {
                        return;
                    }
                    // The shard's stop may be on its way.
                    if self.is_served() {
                        break;
                    }
                }
                current = self.next_run();
                delay = RESTART_DELAY.after(delay);
            }
            self.stop(current, &mut orders).await;
        });
    }

    async fn stop(&self, last: ShardRun, orders: &mut StopOrders) {
        self.withdraw();
        let process = format!("the process of shard {}", self.shard);
        let unsaved = self.launcher.stop(&last.run, orders, &process).await;
        self.forget_work();
        drop(last);

        if let Some(why) = unsaved {
            report_unsaved(&self.job.member, &self.shard.key.namespace, &[self.shard.range], &why).await;
        }
    }

    fn next_run(&self) -> ShardRun {
        let custody = &self.launcher.custody;
        let keys = self.routes.as_ref().and(custody.keys_of(&self.shard));
        ShardRun {
            gate: keys.map(|keys| custody.add_gate(keys, Purpose::Start)),
            ..ShardRun::default()
        }
    }

    fn serving(&self) -> Serving {
        self.job.member.serving()
    }

    fn is_served(&self) -> bool {
        self.serving().token(&self.shard.key) == Some(self.token)
    }

    fn report(&self, failure: Option<&str>) {
        self.serving().report_failure(&self.shard.key, failure);
    }

    /// Starts the command. Returns the reason why it cannot go on.
    async fn until_failure(&self, current: &mut ShardRun) -> String {
        let (child, upstream) = match self.start(current).await {
            Ok(started) => started,
            Err(why) => return why,
        };
        let on_stall = |since| self.serving().report_stall(Some(&self.shard.key), since);
        let ending = async {
            match upstream {
                Some(upstream) => upstream.ending(&child, &on_stall).await,
                None => Ending::Exited(child.exited().await),
            }
        };
        let ending = ending.shared();
        if timeout(STABLE_AFTER, ending.clone()).await.is_err() {
            current.is_stable = true;
            self.report(None);
        }
        match ending.await {
            _ if !self.is_served() => "its lease or its ownership has ended".to_owned(),
            ending => ending.to_string(),
        }
    }

    async fn start(&self, current: &mut ShardRun) -> Result<(Child, Option<Arc<Upstream>>), String> {
        let Some(routes) = &self.routes else {
            return Ok((self.launcher.start_worker(&self.job, &mut current.run)?, None));
        };
        self.serving().report_starting(&self.shard.key, true);
        let place = tokio::select! {
            place = routes.line.acquire() => Some(place),
            Some(()) = OptionFuture::from(current.gate.as_ref().map(Gate::requested)) => None,
        };
        let turn = self.launcher.turns.acquire().await.ok();
        drop(place);

        let (child, upstream) = self.launcher.start_server(&self.job, &mut current.run, turn).await?;
        routes.ready.lock().insert(self.shard.key.shard, Arc::clone(&upstream));
        current.gate = None;
        self.serving().report_starting(&self.shard.key, false);
        Ok((child, Some(upstream)))
    }

    /// Gives the process no further request.
    fn withdraw(&self) {
        if let Some(routes) = &self.routes {
            routes.ready.lock().remove(&self.shard.key.shard);
        }
    }

    /// Forgets the requests of a process that has exited.
    fn forget_work(&self) {
        let custody = &self.launcher.custody;
        if let Some(keys) = self.routes.as_ref().and(custody.keys_of(&self.shard)) {
            custody.on_exit(&keys);
        }
    }
}
