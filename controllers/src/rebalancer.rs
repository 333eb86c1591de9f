//! The rebalancer's loop on the leader, and the API's access to it. All decisions are made by [`Control`].

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use raft::{Error, Threads};
use statemachine::{
    Command, Conditions, MeshState, NamespaceId, Outcome, PeerId, Rejection, Request, Stamp,
    load::{Heat, HeatMap},
    rebalance::control::{self, Control, Explanation, Imbalance, Observation},
    record::{Findings, PlanBody, PlanPurpose, RebalancerState},
};
use tokio::time::Instant;

use crate::{
    controller::{Controller, Node, PassOutcome, Throttle},
    loads::{CurrentLoads, LoadTracker},
    shards::MoveMemory,
};

/// The loop's name; its commands have the actor `system:rebalancer`.
const NAME: &str = "rebalancer";
/// The time between two steps while no plan makes progress.
const STEP_EVERY: Duration = Duration::from_secs(1);
/// A step reads every peer, so a mesh at rest waits one [`STEP_EVERY`] per this many peers.
const PEERS_PER_PAUSE: u64 = 2_000;
/// The longest pause of a mesh at rest, in multiples of [`STEP_EVERY`].
const PAUSES_MAX: u64 = 5;
/// Maximum time that a manual plan waits for a new leader to hear from all peers.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(3);
const REPORTS_POLL: Duration = Duration::from_millis(200);

/// The soft state of one leadership.
#[derive(Default)]
struct TermState {
    /// Locked only inside [`Node::compute`], because a step may run the planner.
    control: Mutex<Option<Control>>,
    imbalance: Mutex<Imbalance>,
    heat: Mutex<Heat>,
}

/// Admits one run of the planner at a time, for at most a quarter of the time.
type PlannerQueue = Arc<tokio::sync::Mutex<Throttle>>;

/// Access to the rebalancer while this node leads. Clones share it.
#[derive(Clone)]
pub struct RebalancerHandle {
    node: Node,
    threads: Threads,
    tracker: LoadTracker,
    memory: MoveMemory,
    term: Arc<Mutex<Arc<TermState>>>,
    /// Plans and explanations have separate queues, so that read requests cannot delay an operator's plan.
    drafts: PlannerQueue,
    explanations: PlannerQueue,
}

impl RebalancerHandle {
    pub(crate) fn new(node: Node, threads: Threads, tracker: LoadTracker) -> Self {
        let queue = || Arc::new(tokio::sync::Mutex::new(Throttle::new()));
        Self {
            memory: MoveMemory::new(node.handle.clone(), tracker.heartbeats().clone()),
            node,
            threads,
            tracker,
            term: Arc::default(),
            drafts: queue(),
            explanations: queue(),
        }
    }

    /// Makes a plan from the latest reports, without storing it.
    ///
    /// # Errors
    /// This node is not the leader, lacks a report from some peer, or cannot plan before the deadline.
    pub async fn draft(
        &self,
        namespace: Option<NamespaceId>,
        deadline: Instant,
    ) -> Result<Result<PlanBody, Rejection>, Error> {
        let draft = async {
            self.wait_for_reports(namespace.as_ref()).await?;
            self.run_queued(&self.drafts, move |input| control::draft(input, namespace))
                .await
        };
        with_deadline(deadline, draft).await
    }

    /// Explains why the shards of one peer, or of all peers, move or stay.
    ///
    /// # Errors
    /// This node does not lead, or cannot plan before the deadline.
    pub async fn explain(&self, peer: Option<PeerId>, deadline: Instant) -> Result<Explanation, Error> {
        let term = self.term();
        let explain = self.run_queued(&self.explanations, move |input| {
            let control = term.control.lock().clone();
            control
                .unwrap_or_else(|| Control::resume(input))
                .explain(input, peer.as_ref())
        });
        with_deadline(deadline, explain).await
    }

    /// Returns the imbalance metrics of the last step; zeros on a follower.
    #[must_use]
    pub fn imbalance(&self) -> Imbalance {
        *self.term().imbalance.lock()
    }

    /// Returns a namespace's load during the last hour; an empty history on a follower.
    #[must_use]
    pub fn heat(&self, namespace: &NamespaceId) -> HeatMap {
        self.term().heat.lock().map(namespace)
    }

    /// Returns the load estimates that the rebalancer uses.
    #[must_use]
    pub fn tracker(&self) -> &LoadTracker {
        &self.tracker
    }

    pub(crate) fn move_memory(&self) -> &MoveMemory {
        &self.memory
    }

    fn term(&self) -> Arc<TermState> {
        Arc::clone(&self.term.lock())
    }

    async fn wait_for_reports(&self, namespace: Option<&NamespaceId>) -> Result<(), Error> {
        let began = Instant::now();
        loop {
            let loads = self.tracker.current().await?.recent;
            let pools = loads.pools().iter().enumerate();
            let pools = pools.filter(|(index, _)| namespace.is_none_or(|id| loads.namespace_pool(id) == Some(*index)));
            let unheard: u32 = pools.map(|(_, pool)| pool.unreported).sum();
            if unheard == 0 {
                return Ok(());
            }
            if began.elapsed() >= REPORTS_TIMEOUT {
                let why = format!(
                    "cannot plan yet: the new leader has no report from {unheard} of the peers; retry after their next heartbeat"
                );
                return Err(Error::unavailable(why));
            }
            tokio::time::sleep(REPORTS_POLL).await;
        }
    }

    async fn run_queued<T: Send + 'static>(
        &self,
        queue: &PlannerQueue,
        work: impl FnOnce(&Observation<'_>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let mut pace = Arc::clone(queue).lock_owned().await;
        if let Some(wait) = pace.remaining() {
            tokio::time::sleep(wait).await;
        }
        // The closure owns the lock, because it keeps running if its request is cancelled.
        self.observe(move |input| {
            let began = Instant::now();
            let result = work(input);
            pace.record_pass(began.elapsed());
            result
        })
        .await
    }

    /// Runs `work` on the newest state and reports, off the async threads.
    async fn observe<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Observation<'_>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let CurrentLoads {
            view,
            now_ms,
            reports,
            recent,
            smoothed,
            scorers,
        } = self.tracker.current().await?;
        let backoff = self.memory.current()?;
        let now = Stamp {
            mesh_time_ms: now_ms,
            wall_ms: self.node.clock.wall_ms(),
        };
        let work = move || {
            work(&Observation {
                mesh: &view.state().mesh,
                reports: &reports,
                recent: &recent,
                smoothed: &smoothed,
                scorers: &scorers,
                backoff: &backoff,
                now,
            })
        };
        self.node.compute(self.threads, work).await
    }
}

async fn with_deadline<T>(deadline: Instant, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let finished = tokio::time::timeout_at(deadline, work).await;
    finished.map_err(|_| Error::unavailable("cannot plan before the deadline; retry with a longer timeout"))?
}

/// Runs the steps of [`Control`], and proposes their commands.
pub(crate) struct Rebalancer {
    shared: RebalancerHandle,
    pace: Throttle,
    next_step: Instant,
    /// The [`versions`] at the last step; none before the first.
    versions: Option<[u64; 2]>,
}

impl Rebalancer {
    pub fn new(shared: RebalancerHandle) -> Self {
        Self {
            shared,
            pace: Throttle::new(),
            next_step: Instant::now(),
            versions: None,
        }
    }
}

impl Drop for Rebalancer {
    fn drop(&mut self) {
        *self.shared.term.lock() = Arc::default();
    }
}

impl Controller for Rebalancer {
    fn name(&self) -> &'static str {
        NAME
    }

    fn period(&self) -> Duration {
        STEP_EVERY
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        if let Some(wait) = self.pace.remaining() {
            return Ok(PassOutcome::Again(wait));
        }
        let view = node.handle.view();
        let mesh = &view.state().mesh;
        // A shard that is moved or split during the pause of leases could not start before its end.
        if is_dormant(mesh)
            || (mesh.last_cut().is_some()
                && self
                    .shared
                    .tracker
                    .heartbeats()
                    .leases()
                    .is_none_or(|leases| leases.is_any_paused()))
            || (statemachine::is_planted("stalled-plan")
                && self.versions.is_none()
                && mesh.executing_plans().count() > 0)
        {
            return Ok(PassOutcome::Idle);
        }
        // Every write wakes this loop. Only changes to the rebalancer's own records trigger an early step.
        let wait = self.next_step.saturating_duration_since(Instant::now());
        match self.versions {
            Some(last) if last == versions(mesh) && !wait.is_zero() => return Ok(PassOutcome::Again(wait)),
            Some(_) => {}
            // The controller resumes from the state, so the state has to hold all writes of earlier leaders.
            None => drop(node.handle.confirm_leadership(node.deadline()).await?),
        }
        let began = Instant::now();
        (self.versions, self.next_step) = (Some(versions(mesh)), began + step_interval(mesh));
        let (term, memory) = (self.shared.term(), self.shared.memory.clone());
        let step = self.shared.observe(move |input| {
            let mut control = term.control.lock();
            let control = control.get_or_insert_with(|| Control::resume(input));
            let commands = control.step(input);
            for command in &commands {
                if let Command::AdvancePlan(advance) = command {
                    memory.track(input.mesh, &advance.moves(input.mesh, input.now));
                }
            }
            *term.imbalance.lock() = control.imbalance(input);
            term.heat
                .lock()
                .observe(input.mesh, input.recent, input.reports, input.now);
            commands
        });
        let commands = step.await?;
        self.pace.record_pass(began.elapsed());
        let (resizes, others): (Vec<_>, Vec<_>) = commands.into_iter().partition(is_resize);
        for command in others {
            propose(node, command).await?;
        }
        // They concern distinct shards, so their order does not matter.
        for result in join_all(resizes.into_iter().map(|command| propose(node, command))).await {
            result?;
        }
        Ok(PassOutcome::Idle)
    }
}

/// Returns true if there is nothing to balance, and nothing to clean up.
fn is_dormant(mesh: &MeshState) -> bool {
    mesh.shard_count() == 0
        && mesh
            .rebalancer()
            .is_none_or(|record| record.state == RebalancerState::Steady && record.findings == Findings::default())
}

/// Returns the time until the next step. It is longer only in a large mesh without a newcomer or an executing plan.
fn step_interval(mesh: &MeshState) -> Duration {
    let is_filling = mesh
        .rebalancer()
        .is_some_and(|record| !record.findings.newcomers.is_empty());
    match is_filling || mesh.executing_plans().next().is_some() {
        true => STEP_EVERY,
        false => STEP_EVERY * (mesh.peer_count() / PEERS_PER_PAUSE).clamp(1, PAUSES_MAX) as u32,
    }
}

/// Returns the version of the controller's record, and the sum of the executing plans' versions.
fn versions(mesh: &MeshState) -> [u64; 2] {
    let record = mesh.rebalancer().map_or(0, |record| record.meta.version);
    [record, mesh.executing_plans().map(|plan| plan.meta.version).sum()]
}

fn is_resize(command: &Command) -> bool {
    matches!(
        command,
        Command::SplitShard(_) | Command::MergeShards(_) | Command::SetReaders(_)
    )
}

async fn propose(node: &Node, command: Command) -> Result<(), Error> {
    let mut origin = node.origin(NAME);
    if let Command::CreatePlan(plan) = &command {
        let reason = match plan.purpose {
            PlanPurpose::Newcomers => "peers joined or returned",
            PlanPurpose::Load if plan.body.gathers() => "cold neighbours are on different peers, and cannot merge",
            PlanPurpose::Load | PlanPurpose::Rollback => "peers stayed beyond the trigger",
        };
        tracing::info!(reason, moves = plan.body.moves.len(), "creating a rebalance plan");
        reason.clone_into(&mut origin.reason);
    }
    let request = Request {
        origin,
        conditions: Conditions::default(),
        command,
    };
    let committed = node.handle.propose(request, node.deadline()).await?;
    if let Some(recorded) = committed.unit()
        && let Outcome::Rejected(rejection) = &recorded.unit.outcome
    {
        tracing::info!(action = %recorded.unit.action, reason = %rejection.detail(), "rebalancer command rejected");
    }
    Ok(())
}
