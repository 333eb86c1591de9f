//! Keeps the process of one shard running, but never beyond the lease.

use std::{collections::BTreeMap, io, pin::pin, sync::Arc, time::Duration};

use api_client::{
    peer::{Member, Serving, Shard},
    shards::Token,
};
use futures::{FutureExt as _, future::OptionFuture};
use parking_lot::Mutex;
use statemachine_rules::backoff::Backoff;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};

use super::{
    child::Child,
    ports::Port,
    upstream::{Ending, Upstream},
};
use crate::{
    custody::{Custody, Gate, Purpose},
    health::HealthOptions,
};

/// A process that fails twice without running for this long is failing, and the mesh tries its shard elsewhere.
const STABLE_AFTER: Duration = Duration::from_secs(15);
/// The first and the longest pause before a process that has exited is started again.
const RESTART_DELAY: Backoff = Backoff::from_secs(1, 16);
/// The interval at which a keeper is told the end of the lease.
const RENEW_EVERY: Duration = Duration::from_millis(100);
/// A process that takes longer to start lets the next one begin.
const START_TURN_MAX: Duration = Duration::from_secs(1);

/// The parts that all processes with requests share.
pub(super) struct Routes {
    pub custody: Arc<Custody>,
    pub health: HealthOptions,
    /// Limits the processes that start at once.
    pub starts: Semaphore,
    /// Lets only one process without requests wait for `starts`, so that those with requests overtake the others.
    pub line: Semaphore,
    /// The healthy processes, by shard number.
    pub ready: Mutex<BTreeMap<u32, Arc<Upstream>>>,
}

pub(super) struct ShardProcess {
    pub member: Member,
    pub needs_lease: bool,
    pub shard: Shard,
    pub token: Token,
    pub command: Vec<String>,
    pub routes: Option<Arc<Routes>>,
}

/// One run of the command.
#[derive(Default)]
struct Run {
    child: Option<Child>,
    port: Option<Port>,
    /// Holds the shard's requests until the process is healthy.
    gate: Option<Gate>,
    is_stable: bool,
}

impl ShardProcess {
    /// Runs the command until `stop` gives its grace. Drops `stop` once the process has exited.
    pub fn spawn(self, mut stop: watch::Receiver<Duration>) {
        let (mut run, mut delay) = (self.next_run(), RESTART_DELAY.first);
        tokio::spawn(async move {
            loop {
                let why = tokio::select! {
                    biased;
                    _ = stop.changed() => break,
                    why = self.until_failure(&mut run) => why,
                };
                if run.is_stable {
                    delay = RESTART_DELAY.first;
                }
                self.end(std::mem::take(&mut run), Duration::ZERO).await;
                if delay > RESTART_DELAY.first {
                    self.report(Some(&format!("the command failed again: {why}")));
                }
                tracing::warn!(shard = %self.shard, why, ?delay, "the shard's process has ended: starting it again");
                loop {
                    if timeout(delay, stop.changed()).await.is_ok() {
                        return;
                    }
                    // The shard's stop may be on its way.
                    if self.is_served() {
                        break;
                    }
                }
                (run, delay) = (self.next_run(), RESTART_DELAY.after(delay));
            }
            let (grace, child) = (*stop.borrow(), run.child.clone());
            let mut ended = pin!(self.end(run, grace));
            tokio::select! {
                () = &mut ended => {}
                () = stop.wait_for(Duration::is_zero).map(drop) => {
                    if let Some(child) = child {
                        child.stop(Duration::ZERO).await;
                    }
                    ended.await;
                }
            }
        });
    }

    fn next_run(&self) -> Run {
        let custody = self.routes.as_ref().map(|routes| &routes.custody);
        let gate = custody.and_then(|custody| Some(custody.add_gate(custody.scope(&self.shard)?, Purpose::Start)));
        Run { gate, ..Run::default() }
    }

    fn is_served(&self) -> bool {
        self.member.serving().token(&self.shard.key) == Some(self.token)
    }

    fn report(&self, failure: Option<&str>) {
        self.member.serving().report_failure(&self.shard.key, failure);
    }

    /// Starts the command. Returns the reason why it cannot go on.
    async fn until_failure(&self, run: &mut Run) -> String {
        let (child, upstream) = match self.start(run).await {
            Ok(started) => started,
            Err(why) => return why,
        };
        let on_stall = |since| self.member.serving().report_stall(Some(&self.shard.key), since);
        let ending = async {
            match upstream {
                Some(upstream) => upstream.ending(&child, &on_stall).await,
                None => Ending::Exited(child.exited().await),
            }
        };
        let ending = ending.shared();
        if timeout(STABLE_AFTER, ending.clone()).await.is_err() {
            run.is_stable = true;
            self.report(None);
        }
        match ending.await {
            _ if !self.is_served() => "its lease or its ownership has ended".to_owned(),
            Ending::Exited(code) => format!("it exited with code {code}"),
            Ending::Sick(sickness) => sickness.why,
        }
    }

    async fn start(&self, run: &mut Run) -> Result<(Child, Option<Arc<Upstream>>), String> {
        let unstarted = |error: io::Error| format!("cannot start it: {error}");
        let Some(routes) = &self.routes else {
            return Ok((self.launch(run).map_err(unstarted)?, None));
        };
        self.member.serving().report_starting(&self.shard.key, true);
        let place = tokio::select! {
            place = routes.line.acquire() => Some(place),
            Some(()) = OptionFuture::from(run.gate.as_ref().map(Gate::requested)) => None,
        };
        let turn = routes.starts.acquire().await;
        drop(place);
        // Each run tries another port, since closed connections can block the last one.
        let port = Port::reserve(&format!("{:?}", Instant::now())).map_err(unstarted)?;
        let upstream = Upstream::new(format!("127.0.0.1:{}", run.port.insert(port).number), &routes.health);
        let child = self.launch(run).map_err(unstarted)?;
        let started = upstream.started(&child).shared();
        timeout(START_TURN_MAX, started.clone()).await.ok();
        drop(turn);
        started.await?;
        routes.ready.lock().insert(self.shard.key.shard, Arc::clone(&upstream));
        run.gate = None;
        self.member.serving().report_starting(&self.shard.key, false);
        Ok((child, Some(upstream)))
    }

    fn launch(&self, run: &mut Run) -> io::Result<Child> {
        let (namespace, number) = (&self.shard.key.namespace, self.shard.key.shard.to_string());
        let command = Vec::from_iter(self.command.iter().map(|word| {
            let word = word.replace("{shard}", &number).replace("{namespace}", namespace);
            run.port
                .iter()
                .fold(word, |word, port| word.replace("{port}", &port.number.to_string()))
        }));
        let mut variables = vec![
            ("MESH_NAMESPACE", namespace.to_string()),
            ("MESH_SHARD", number),
            ("MESH_FENCING_TOKEN", self.token.to_string()),
            ("MESH_FENCE", self.token.fence()),
        ];
        if self.shard.is_elastic() {
            variables.push(("MESH_RANGE", self.shard.range.to_string()));
        }
        let child = run.child.insert(Child::new(&command, &variables)?).clone();
        let deadline = self
            .needs_lease
            .then(|| self.member.serving().until().unwrap_or_else(Instant::now));
        child.run_until(deadline, self.member.exit_proof().as_ref())?;
        if self.needs_lease {
            tokio::spawn(renew_until_exit(child.clone(), self.member.serving()));
        }
        Ok(child)
    }

    async fn end(&self, run: Run, grace: Duration) {
        if let Some(routes) = &self.routes {
            routes.ready.lock().remove(&self.shard.key.shard);
        }
        if let Some(child) = &run.child {
            child.stop(grace).await;
        }
        if let Some(routes) = &self.routes
            && let Some(scope) = routes.custody.scope(&self.shard)
        {
            routes.custody.on_exit(&scope);
        }
    }
}

/// Passes each renewal of the lease on to a keeper.
async fn renew_until_exit(child: Child, serving: Serving) {
    let mut told = None;
    while timeout(RENEW_EVERY, child.exited()).await.is_err() {
        // A peer that leaves forgets its lease, which still holds.
        let later = serving.until().filter(|until| *until > Instant::now() + RENEW_EVERY);
        if later > told.map(|told| told + RENEW_EVERY) && child.run_until(later, None).is_ok() {
            told = later;
        }
    }
}
