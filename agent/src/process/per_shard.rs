//! One process for each owned shard, which never outlives the lease.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use api_client::{
    peer::{Listener, Member, Shard, StopReason},
    shards::Token,
};
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::child::Child;
use crate::options::AgentOptions;

/// A process that exits twice without running for this long is failing, and the mesh tries its shard elsewhere.
const STABLE_AFTER: Duration = Duration::from_secs(15);
/// The first and the longest pause before a process that has exited is started again.
const RESTART_DELAY_MIN: Duration = Duration::from_secs(1);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(16);
/// The interval at which a keeper is told the end of the lease.
const RENEW_EVERY: Duration = Duration::from_millis(100);

/// The task that keeps a shard's process running. A message stops it, with this time between `SIGTERM` and `SIGKILL`.
type Supervisor = (oneshot::Sender<Duration>, JoinHandle<()>);

pub(crate) struct PerShard {
    command: Vec<String>,
    drain: Duration,
    /// Shards may start before the join has returned.
    pub joined: watch::Sender<Option<Joined>>,
    running: Mutex<BTreeMap<Shard, Supervisor>>,
}

/// The peer, and the namespaces whose shards go on without a lease.
#[derive(Clone)]
pub(crate) struct Joined {
    pub member: Member,
    pub is_exclusive: bool,
}

/// The command of one shard.
struct Launcher {
    joined: Joined,
    shard: Shard,
    command: Vec<String>,
    token: Token,
}

impl PerShard {
    pub fn new(options: &AgentOptions) -> Arc<Self> {
        Arc::new(Self {
            command: options.command.clone(),
            drain: options.routing.drain,
            joined: watch::Sender::new(None),
            running: Mutex::default(),
        })
    }

    /// Kills all processes, and waits for their end.
    pub async fn kill_all(&self) {
        let running = std::mem::take(&mut *self.running.lock());
        futures::future::join_all(running.into_values().map(|(_, task)| task)).await;
    }

    async fn launch(&self, shard: &Shard, token: Token) -> Result<Supervisor, String> {
        let joined = self
            .joined
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|joined| joined.clone());
        let number = shard.key.shard.to_string();
        let launcher = Launcher {
            joined: joined.ok_or("the agent is stopping")?,
            shard: shard.clone(),
            command: Vec::from_iter(self.command.iter().map(|word| word.replace("{shard}", &number))),
            token,
        };
        let child = launcher
            .start()
            .map_err(|error| format!("cannot start the command: {error}"))?;
        let (stop, grace) = oneshot::channel();
        Ok((stop, tokio::spawn(launcher.supervise(child, grace))))
    }
}

impl Launcher {
    /// Returns the time at which the process must be dead; `None` if there is none.
    fn deadline(&self) -> Option<Instant> {
        let Joined { member, is_exclusive } = &self.joined;
        // Only the ownership of the service's own namespace is known.
        let needs_lease = *is_exclusive || *self.shard.key.namespace != *member.service();
        needs_lease.then(|| member.serving().until().unwrap_or_else(Instant::now))
    }

    fn start(&self) -> io::Result<Child> {
        let mut variables = vec![
            ("MESH_NAMESPACE", self.shard.key.namespace.to_string()),
            ("MESH_SHARD", self.shard.key.shard.to_string()),
            ("MESH_FENCING_TOKEN", self.token.to_string()),
        ];
        if self.shard.is_elastic() {
            variables.push(("MESH_RANGE", self.shard.range.to_string()));
        }
        let child = Child::new(&self.command, &variables)?;
        child.run_until(self.deadline(), self.joined.member.exit_proof().as_ref())?;
        Ok(child)
    }

    /// Passes each renewal of the lease on to the keeper. Returns the process's exit code.
    async fn renew_until_exit(&self, child: &Child) -> u8 {
        let mut told = None;
        loop {
            if let Ok(code) = timeout(RENEW_EVERY, child.exited()).await {
                return code;
            }
            // A peer that leaves forgets its lease, which still holds.
            let later = self
                .deadline()
                .filter(|deadline| *deadline > Instant::now() + RENEW_EVERY);
            if later > told.map(|told| told + RENEW_EVERY) && child.run_until(later, None).is_ok() {
                told = later;
            }
        }
    }

    async fn supervise(self, mut child: Child, mut stop: oneshot::Receiver<Duration>) {
        let (mut delay, serving) = (RESTART_DELAY_MIN, self.joined.member.serving());
        loop {
            let until_exit = async {
                if timeout(STABLE_AFTER, self.renew_until_exit(&child)).await.is_err() {
                    delay = RESTART_DELAY_MIN;
                    serving.report_failure(&self.shard.key, None);
                }
                self.renew_until_exit(&child).await
            };
            let code = tokio::select! {
                biased;
                grace = &mut stop => {
                    tokio::join!(child.stop(grace.unwrap_or_default()), self.renew_until_exit(&child));
                    return;
                }
                code = until_exit => code,
            };
            if delay > RESTART_DELAY_MIN {
                let why = format!("the command exited again, with code {code}");
                serving.report_failure(&self.shard.key, Some(&why));
            }
            tracing::warn!(shard = %self.shard, code, ?delay, "the shard's process has exited: starting it again");
            tokio::select! {
                biased;
                _ = &mut stop => return,
                () = sleep(delay) => delay = RESTART_DELAY_MAX.min(2 * delay),
            }
            // The shard's stop may be on its way.
            if serving.token(&self.shard.key) == Some(self.token) {
                match self.start() {
                    Ok(next) => child = next,
                    Err(error) => tracing::error!(shard = %self.shard, %error, "cannot start the command"),
                }
            }
        }
    }
}

impl Listener for PerShard {
    fn start(&self, shard: &Shard, token: Token) -> Result<(), String> {
        let supervisor = Handle::current().block_on(self.launch(shard, token))?;
        self.running.lock().insert(shard.clone(), supervisor);
        Ok(())
    }

    fn stop(&self, shard: &Shard, _: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        let Some((stop, task)) = self.running.lock().remove(shard) else {
            return async {}.boxed();
        };
        let grace = match reason {
            StopReason::Moving | StopReason::Leaving | StopReason::Resized => self.drain,
            _ => Duration::ZERO,
        };
        stop.send(grace).ok();
        task.map(drop).boxed()
    }
}
