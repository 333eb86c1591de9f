//! A phase of the workload, and its measurements.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use api_client::Client;
use harness::{Mesh, Usage};
use proto::v1::GetStatusRequest;
use tokio::{runtime::Runtime, task::JoinHandle};

use super::{
    journal::Entry,
    principals::{Principal, Principals},
    stage::SharedState,
    tracker,
    watchers::{WatchLog, Watchers},
    work::Operator,
};
use crate::{Error, Result, cluster::Cluster, error::Doing as _};

/// The name of a phase of plain changes.
pub const PLAIN: &str = "plain";
/// The name of a phase with the full workload.
pub const FULL: &str = "full";
/// The name of the phase in which the leader is killed.
pub const KILLED: &str = "full, leader killed";
/// The name of a full phase that runs because a required kind of event is missing. Ratios exclude it.
pub const EXTRA: &str = "full, extra";

/// The first 1/N of a phase is not measured, while caches fill and clients find the leader.
const WARM_UP_SHARE: u32 = 8;

/// Timeout for drains to end after a phase, and for a killed node to return.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The measurements of one phase.
#[derive(Debug, Clone)]
pub struct Phase {
    /// The phase's name.
    pub name: &'static str,
    /// The measured duration.
    pub duration: Duration,
    /// Changes that were acknowledged to operators, requests and decisions included.
    pub acknowledged: u64,
    /// New revisions of the mesh, including its own changes, rejections and retries.
    pub revisions: u64,
    /// Processor time of all nodes together.
    pub cpu: Duration,
    /// Processor time of this program, which runs the operators and watchers.
    pub own_cpu: Duration,
}

impl Phase {
    /// Returns the acknowledged changes per second.
    pub fn rate(&self) -> f64 {
        self.acknowledged as f64 / self.duration.as_secs_f64().max(f64::EPSILON)
    }

    /// Returns the processor time per acknowledged change in microseconds: of the nodes, and of operators and watchers.
    pub fn cpu_us(&self) -> (f64, f64) {
        let each = |cpu: Duration| cpu.as_secs_f64() * 1e6 / (self.acknowledged.max(1) as f64);
        (each(self.cpu), each(self.own_cpu))
    }
}

/// The operators, between phases.
pub struct PhaseRunner {
    shared: Arc<SharedState>,
    operators: Vec<Operator>,
    reader: Option<Operator>,
    /// The operator that cleans up between phases.
    helper: Operator,
    root: Principal,
}

/// The operators' tasks during a phase.
struct PhaseTasks {
    operators: Vec<JoinHandle<Operator>>,
    tracker: JoinHandle<()>,
    reader: Option<JoinHandle<Operator>>,
}

/// A sample of the counters.
struct Sample {
    at: Instant,
    acknowledged: u64,
    revision: u64,
    cpu: Duration,
    own_cpu: Duration,
}

impl PhaseRunner {
    /// Creates idle operators.
    pub fn new(shared: Arc<SharedState>, people: Principals, seed: u64) -> Self {
        let operator = |(person, index)| Operator::new(person, Arc::clone(&shared), seed.wrapping_add(index));
        Self {
            operators: people.operators.into_iter().zip(1..).map(operator).collect(),
            reader: Some(operator((people.reader, 0))),
            helper: operator((people.root.clone(), u64::MAX)),
            root: people.root,
            shared,
        }
    }

    /// Returns the journal of all operators.
    pub fn journal(&self) -> Vec<Entry> {
        let all = self.operators.iter().chain(&self.reader).chain([&self.helper]);
        all.flat_map(|operator| &operator.entries).cloned().collect()
    }

    /// Runs a phase of plain changes.
    ///
    /// # Errors
    /// The mesh does not respond.
    pub async fn run_plain(&mut self, mesh: &Mesh, length: Duration) -> Result<Phase> {
        let running = self.begin(false);
        let phase = self.measure(mesh, PLAIN, length).await;
        self.end(running).await?;
        phase
    }

    /// Runs a full phase, and returns it with the watchers' events. If `watch_all`, every node is watched in every
    /// form.
    ///
    /// # Errors
    /// The mesh does not respond, or a watcher times out.
    pub async fn run_full(
        &mut self,
        mesh: &Mesh,
        cluster: &Cluster,
        watch_all: bool,
        length: Duration,
    ) -> Result<(Phase, Vec<WatchLog>)> {
        let watchers = Watchers::start(mesh, cluster, watch_all).await?;
        let running = self.begin(true);
        let phase = self.measure(mesh, FULL, length).await;
        let revision = self.end(running).await?;
        Ok((phase?, watchers.end(revision).await?))
    }

    /// Runs a full phase in which the leader is killed and restarted. Every node is watched in every form.
    ///
    /// # Errors
    /// As [`PhaseRunner::run_full`], or a node cannot be killed or started.
    pub fn run_with_kill(
        &mut self,
        mesh: &mut Mesh,
        cluster: &Cluster,
        runtime: &Runtime,
        length: Duration,
    ) -> Result<(Phase, Vec<WatchLog>)> {
        let client = self.root.client.clone();
        let watchers = runtime.block_on(Watchers::start(mesh, cluster, true))?;
        let running = {
            let _within = runtime.enter();
            self.begin(true)
        };
        let phase = (|| {
            std::thread::sleep(length / 3);
            let leader = runtime.block_on(cluster.wait_leader(&client, 0, WAIT_TIMEOUT))?;
            mesh.kill(leader.node)?;
            runtime.block_on(cluster.wait_leader(&client, leader.term, WAIT_TIMEOUT))?;
            std::thread::sleep(length / 6);
            mesh.restart(leader.node)?;
            mesh.wait_ready(leader.node, WAIT_TIMEOUT)?;
            runtime.block_on(self.measure(mesh, KILLED, length / 3))
        })();
        let revision = runtime.block_on(self.end(running))?;
        Ok((phase?, runtime.block_on(watchers.end(revision))?))
    }

    fn begin(&mut self, full: bool) -> PhaseTasks {
        self.shared.full.store(full, Ordering::Relaxed);
        self.shared.stop.store(false, Ordering::Relaxed);
        let operators = std::mem::take(&mut self.operators).into_iter().map(|mut operator| {
            tokio::spawn(async move {
                operator.work().await;
                operator
            })
        });
        let operators = operators.collect();
        let tracker = tokio::spawn(tracker::track(self.root.client.clone(), Arc::clone(&self.shared)));
        let reader = self.reader.take_if(|_| full).map(|mut reader| {
            tokio::spawn(async move {
                reader.attempt_forbidden().await;
                reader
            })
        });
        PhaseTasks {
            operators,
            tracker,
            reader,
        }
    }

    /// Measures the running workload for `length`.
    async fn measure(&self, mesh: &Mesh, name: &'static str, length: Duration) -> Result<Phase> {
        tokio::time::sleep(length / WARM_UP_SHARE).await;
        let from = self.sample(mesh).await?;
        tokio::time::sleep(length - length / WARM_UP_SHARE).await;
        let to = self.sample(mesh).await?;
        Ok(Phase {
            name,
            duration: to.at - from.at,
            acknowledged: to.acknowledged - from.acknowledged,
            revisions: to.revision.saturating_sub(from.revision),
            cpu: to.cpu.saturating_sub(from.cpu),
            own_cpu: to.own_cpu.saturating_sub(from.own_cpu),
        })
    }

    async fn sample(&self, mesh: &Mesh) -> Result<Sample> {
        let nodes = mesh.info().clusters.iter().flat_map(|cluster| &cluster.nodes);
        let pids: Vec<_> = nodes.map(|node| node.pid).collect();
        let revision = revision(&self.root.client).await?;
        Ok(Sample {
            at: Instant::now(),
            acknowledged: self.shared.acknowledged.load(Ordering::Relaxed),
            revision,
            cpu: Usage::of(&pids)?.cpu,
            own_cpu: Usage::of(&[std::process::id()])?.cpu,
        })
    }

    /// Stops all operators, and waits until all drains have ended. Returns the revision at that point.
    async fn end(&mut self, running: PhaseTasks) -> Result<u64> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let task_failed = |_| Error::Timeout {
            what: "an operator's task, which failed".to_owned(),
            seconds: 0,
        };
        for operator in running.operators {
            self.operators.push(operator.await.map_err(task_failed)?);
        }
        if let Some(reader) = running.reader {
            self.reader = Some(reader.await.map_err(task_failed)?);
        }
        running.tracker.await.map_err(task_failed)?;
        tracker::wait_for_operations(&self.root.client, &mut self.helper, WAIT_TIMEOUT).await?;
        revision(&self.root.client).await
    }
}

async fn revision(client: &Client) -> Result<u64> {
    let status = client.get_status(GetStatusRequest {}).await;
    Ok(status.doing("reading the revision")?.message.revision)
}
