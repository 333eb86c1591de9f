//! Starts and stops the controllers as the node's role changes, and reports their status.

use std::{pin::pin, sync::Arc, task::Poll, time::Duration};

use futures::poll;
use parking_lot::Mutex;
use raft::{Handle, env::Clock};
use statemachine::{Backoff, InitMesh, cluster::NodeFacts, load::Scorers};
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::{
    approvals::Approvals,
    bootstrap::Bootstrap,
    checkpoint::{Checkpoint, Schedule},
    checkup::{Checkup, LastCheckup, MemberMeasurement},
    controller::{Controller, Node, PROPOSAL_TIMEOUT, PassOutcome},
    describe::Describe,
    drain::Drain,
    joins::Joins,
    keys::Keys,
    loads::LoadTracker,
    local_alarms::LocalAlarms,
    minimum_level::MinimumLevel,
    namespaces::Namespaces,
    ports::{ClusterLevels, Signer},
    presence::{HeartbeatTracker, Presence},
    rebalancer::{Rebalancer, RebalancerHandle},
    refusals::RefusalLog,
    retention::Retention,
    serving::{Gaps, Serving},
    shards::Shards,
};

/// Minimum time between two passes of a loop. It grows while the state keeps changing and the loop finds nothing to do.
const PASS_BACKOFF: Backoff = Backoff::from_millis(2, 32);
/// Retry delay after a failed pass.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Settings and dependencies of the controllers.
pub struct Config {
    /// The first command, on the node that initializes the mesh.
    pub init: Option<InitMesh>,
    /// The cluster, for the node's own facts.
    pub cluster: statemachine::ClusterId,
    /// This node's facts.
    pub facts: NodeFacts,
    /// The feature levels of the other clusters.
    pub cluster_levels: ClusterLevels,
    /// The schedule for signing the audit chain.
    pub checkpoints: Schedule,
    /// Interval between the leader's checkups of the members.
    pub checkup_interval: Duration,
    /// Time for which a drain step must stay ready before the next begins, so that data planes can notice.
    pub drain_settle: Duration,
    /// Signs checkpoints.
    pub signer: Arc<dyn Signer>,
    /// The threading mode for planning.
    pub threads: raft::Threads,
    /// The scorers that turn heartbeats into load.
    pub scorers: Scorers,
    /// The node's clocks.
    pub clock: Arc<dyn Clock>,
    /// Refusals that wait to be committed.
    pub refusals: Arc<RefusalLog>,
}

/// The status of one controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoopStatus {
    /// Its name.
    pub name: &'static str,
    /// True if it currently runs on this node.
    pub running: bool,
    /// Passes since the start.
    pub passes: u64,
    /// The error of the last pass, if it failed.
    pub error: Option<String>,
}

/// The loops of a node.
pub struct Running {
    stop: CancellationToken,
    driver: tokio::task::JoinHandle<()>,
    board: StatusBoard,
    shared: SharedState,
}

/// Controller state that the rest of the node can read.
#[derive(Clone)]
struct SharedState {
    last_checkup: LastCheckup,
    heartbeats: HeartbeatTracker,
    rebalancer: RebalancerHandle,
    gaps: Gaps,
}

impl Running {
    /// Returns the status of all controllers.
    #[must_use]
    pub fn status(&self) -> Vec<LoopStatus> {
        self.board.0.lock().clone()
    }

    /// Returns a shared handle to the last checkup's measurements. Empty unless this node leads.
    #[must_use]
    pub fn measurements(&self) -> Arc<Mutex<Vec<MemberMeasurement>>> {
        self.shared.last_checkup.0.clone()
    }

    /// Returns a shared handle to the peer heartbeats that this node receives as leader.
    #[must_use]
    pub fn heartbeats(&self) -> HeartbeatTracker {
        self.shared.heartbeats.clone()
    }

    /// Returns access to the rebalancer and its load estimates.
    #[must_use]
    pub fn rebalancer(&self) -> RebalancerHandle {
        self.shared.rebalancer.clone()
    }

    /// Stops the controllers, and waits for them for at most one proposal timeout.
    pub async fn stop(self) {
        self.stop.cancel();
        if tokio::time::timeout(PROPOSAL_TIMEOUT, self.driver).await.is_err() {
            tracing::warn!("the loops did not stop in time");
        }
    }
}

#[derive(Clone, Default)]
struct StatusBoard(Arc<Mutex<Vec<LoopStatus>>>);

impl StatusBoard {
    fn update(&self, name: &'static str, change: impl FnOnce(&mut LoopStatus)) {
        let mut all = self.0.lock();
        if !all.iter().any(|status| status.name == name) {
            all.push(LoopStatus {
                name,
                running: false,
                passes: 0,
                error: None,
            });
        }
        if let Some(status) = all.iter_mut().find(|status| status.name == name) {
            change(status);
        }
    }
}

/// Starts the loops of a node.
#[must_use]
pub fn start(handle: Handle, config: Config) -> Running {
    let stop = CancellationToken::new();
    let board = StatusBoard::default();
    let node = Node {
        handle,
        clock: config.clock.clone(),
    };
    let heartbeats = HeartbeatTracker::default();
    let tracker = LoadTracker::new(
        node.handle.clone(),
        heartbeats.clone(),
        config.scorers.clone(),
        config.threads,
    );
    let shared = SharedState {
        last_checkup: LastCheckup::default(),
        heartbeats,
        gaps: Gaps::default(),
        rebalancer: RebalancerHandle::new(node.clone(), config.threads, tracker),
    };
    let driver = tokio::spawn(drive(node, config, board.clone(), shared.clone(), stop.clone()));
    Running {
        stop,
        driver,
        board,
        shared,
    }
}

/// Loops that start and stop together.
struct Group {
    node: Node,
    board: StatusBoard,
    stop: CancellationToken,
    loops: JoinSet<()>,
}

impl Group {
    fn spawn(&mut self, controller: impl Controller) {
        self.loops.spawn(run(
            controller,
            self.node.clone(),
            self.board.clone(),
            self.stop.clone(),
        ));
    }

    async fn stop(self) {
        self.stop.cancel();
        self.loops.join_all().await;
    }

    /// Runs a child group while `key` returns a value, and restarts it if that value changes.
    async fn run_while<T, K: PartialEq>(
        &self,
        mut watched: watch::Receiver<T>,
        key: impl Fn(&T) -> Option<K>,
        start: impl Fn(&mut Self),
    ) {
        while !self.stop.is_cancelled() {
            let current = key(&watched.borrow_and_update());
            let mut child = Self {
                node: self.node.clone(),
                board: self.board.clone(),
                stop: self.stop.child_token(),
                loops: JoinSet::new(),
            };
            if current.is_some() {
                start(&mut child);
            }
            let changed = async { watched.wait_for(|value| key(value) != current).await.is_ok() };
            tokio::select! {
                biased;
                () = self.stop.cancelled() => {}
                is_open = changed => if !is_open { self.stop.cancel() },
            }
            child.stop().await;
        }
    }
}

/// Runs the node's own loops always, the cluster's while the node leads, and the mesh's while it may serve.
async fn drive(node: Node, config: Config, board: StatusBoard, shared: SharedState, stop: CancellationToken) {
    let (status, serving) = (node.handle.watch_status(), node.handle.watch_serving());
    let mut own = Group {
        node,
        board,
        stop,
        loops: JoinSet::new(),
    };
    own.spawn(Describe {
        cluster: config.cluster.clone(),
        facts: config.facts.clone(),
    });
    own.spawn(MinimumLevel::new(config.cluster_levels.clone()));
    own.spawn(config.refusals.clone().controller());
    own.spawn(LocalAlarms::default());
    own.spawn(Keys::new(config.signer.clone()));
    let gaps = shared
        .gaps
        .clone()
        .follow(own.node.handle.clone(), Arc::clone(&own.node.clock));
    let gaps = own.stop.clone().run_until_cancelled_owned(gaps);
    own.loops.spawn(async { gaps.await.unwrap_or_default() });
    let leads = |status: &raft::Status| status.is_leader().then_some(());
    let cluster = own.run_while(status, leads, |group| start_cluster_loops(group, &config, &shared));
    let mesh = own.run_while(
        serving,
        |serving| *serving,
        |group| start_mesh_loops(group, &config, &shared),
    );
    futures::future::join(cluster, mesh).await;
    own.stop().await;
}

fn start_cluster_loops(group: &mut Group, config: &Config, shared: &SharedState) {
    if let Some(init) = config.init.clone() {
        group.spawn(Bootstrap { init });
    }
    group.spawn(Checkup::new(config.checkup_interval, shared.last_checkup.clone()));
}

/// Starts the mesh's loops with empty caches, because the cluster may have been seeded again since they last ran.
fn start_mesh_loops(group: &mut Group, config: &Config, shared: &SharedState) {
    let (tracker, memory) = (shared.rebalancer.tracker(), shared.rebalancer.move_memory());
    group.spawn(Drain::new(config.drain_settle));
    group.spawn(Presence::new(shared.heartbeats.clone()));
    group.spawn(Namespaces::new(config.threads, tracker.clone(), memory.clone()));
    group.spawn(Shards::new(config.threads, tracker.clone(), memory.clone()));
    group.spawn(Rebalancer::new(shared.rebalancer.clone()));
    group.spawn(Retention::new());
    group.spawn(Approvals::new());
    group.spawn(Joins::new());
    group.spawn(Serving::new(
        shared.heartbeats.clone(),
        shared.gaps.clone(),
        config.threads,
    ));
    group.spawn(Checkpoint::new(config.checkpoints, config.signer.clone()));
}

/// Returns true if a controller must skip its passes in this state.
fn is_paused(controller: &impl Controller, view: &raft::View) -> bool {
    (view.state().mesh.is_frozen() && !controller.runs_while_frozen())
        || (view.is_below_minimum_level() && !controller.runs_below_minimum_level())
}

/// Runs one controller: a pass, then a sleep until the state changes or the period ends.
async fn run<C: Controller>(mut controller: C, node: Node, board: StatusBoard, stop: CancellationToken) {
    let name = controller.name();
    board.update(name, |status| status.running = true);
    let signal = controller.wake_signal().unwrap_or_default();
    let mut views = node.handle.watch_applied();
    let mut gap = PASS_BACKOFF.first;
    loop {
        views.borrow_and_update();
        let is_paused = is_paused(&controller, &node.handle.view());
        let pass = async {
            if is_paused {
                Ok(PassOutcome::Idle)
            } else {
                controller.pass(&node).await
            }
        };
        let result = {
            let mut pass = pin!(pass);
            // A pass that never waits has proposed nothing.
            match poll!(&mut pass) {
                Poll::Ready(result) => {
                    gap = PASS_BACKOFF.after(gap);
                    result
                }
                Poll::Pending => {
                    gap = PASS_BACKOFF.first;
                    tokio::select! {
                        () = stop.cancelled() => break,
                        result = pass => result,
                    }
                }
            }
        };
        let sleep = match &result {
            Ok(PassOutcome::Idle) => controller.period(),
            Ok(PassOutcome::Again(after)) => (*after).min(controller.period()),
            Err(_) => RETRY_AFTER,
        };
        if let Err(error) = &result {
            tracing::debug!(controller = name, %error, "a pass failed; it will be repeated");
        }
        let failed = result.is_err();
        board.update(name, |status| {
            status.passes += 1;
            status.error = result.err().map(|error| error.to_string());
        });
        let signalled = async {
            signal.notified().await;
            tokio::time::sleep(PASS_BACKOFF.first).await;
        };
        let woken = async {
            tokio::time::sleep(gap).await;
            if !views.has_changed().unwrap_or(false) {
                gap = PASS_BACKOFF.first;
            }
            // After a failure, state changes do not trigger an earlier retry.
            if failed || views.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => break,
            () = woken => {}
            () = signalled, if !failed => {}
            () = tokio::time::sleep(sleep) => {}
        }
    }
    board.update(name, |status| status.running = false);
}

#[cfg(test)]
mod tests;
