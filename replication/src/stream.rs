//! The stream of units from the active cluster to the others.
//!
//! The leader of a cluster that is not active long-polls a source (`follower`, `source`). Its position is the only
//! cursor, and each fetch acknowledges it. If the source's history does not extend that position, the follower copies
//! the active cluster's whole state (`seeding`). The active cluster never waits for a follower.

mod downstream;
mod enrolment;
mod flow;
mod follower;
mod lag;
mod seeding;
mod source;
mod summary;
mod superseded;
mod upstream;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use statemachine::{Role, Term};
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::downstream::Progress;
pub(crate) use self::lag::Lag;
use self::lag::Moment;

use crate::context::Context;
pub(crate) use crate::wire::stream::Item;
use crate::wire::{Refusal, stream::SeedCause};

/// Time without contact after which a link counts as down. The reported lag is then a bound, not a measurement.
pub(crate) const CONTACT_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time for which a source holds a request.
const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// Time limit of one call or one proposal.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);

/// The state of the link between a cluster and its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// Units flow.
    Streaming,
    /// The whole state is being copied.
    Seeding,
    /// The cluster cannot resume from its position, and no copy is under way.
    SeedNeeded,
    /// There is no contact.
    Down,
    /// One side refuses the other.
    Refused,
}

impl LinkState {
    /// Every state.
    pub const ALL: [Self; 5] = [
        Self::Streaming,
        Self::Seeding,
        Self::SeedNeeded,
        Self::Down,
        Self::Refused,
    ];

    /// Returns the name used in status and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Streaming => "streaming",
            Self::Seeding => "seeding",
            Self::SeedNeeded => "seed_needed",
            Self::Down => "down",
            Self::Refused => "refused",
        }
    }
}

/// The reason why a link is not streaming.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Interruption {
    #[error("being seeded ({} KiB so far): {cause}", bytes / 1024)]
    Seeding { cause: SeedCause, bytes: u64 },
    #[error("needs seeding: {0}")]
    SeedNeeded(SeedCause),
    #[error("needs seeding, and the last attempt failed: {0}")]
    SeedFailed(String),
    #[error("{0}")]
    Down(String),
    #[error(transparent)]
    Refused(Refusal),
}

impl Interruption {
    pub fn link(&self) -> LinkState {
        match self {
            Self::Seeding { .. } => LinkState::Seeding,
            Self::SeedNeeded(_) | Self::SeedFailed(_) => LinkState::SeedNeeded,
            Self::Down(_) => LinkState::Down,
            Self::Refused(_) => LinkState::Refused,
        }
    }
}

/// Totals since this process started.
#[derive(Debug, Default)]
pub struct Counters {
    /// Compressed bytes of units and seeds sent.
    pub sent_bytes: AtomicU64,
    /// Compressed bytes of units and seeds received.
    pub received_bytes: AtomicU64,
    /// Seedings of this cluster that this node completed.
    pub seeds: AtomicU64,
    /// Responses with missing or damaged units.
    pub faults: AtomicU64,
}

fn increment(counter: &AtomicU64, amount: usize) {
    counter.fetch_add(amount as u64, Ordering::Relaxed);
}

fn step_deadline() -> Instant {
    Instant::now() + STEP_TIMEOUT
}

/// The task that a node runs, determined by its Raft role and its cluster's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Task {
    /// The mesh has one cluster.
    None,
    /// Leads a mesh of its own, although it is configured to follow another cluster.
    CheckFollow,
    /// Leads the active cluster.
    Source(Term),
    /// Leads any other cluster.
    Follow,
    /// Does not lead.
    Mirror,
}

/// Both ends of the stream on one node.
pub(crate) struct Stream {
    ctx: Arc<Context>,
    pub counters: Counters,
    downstream: Mutex<downstream::DownstreamState>,
    upstream: Mutex<upstream::UpstreamState>,
    /// The seed being sent. There is one at a time.
    seed: tokio::sync::Mutex<Option<seeding::Session>>,
    acknowledged: watch::Sender<()>,
    observed: watch::Sender<()>,
}

impl Stream {
    pub fn new(ctx: Arc<Context>) -> Self {
        Self {
            ctx,
            counters: Counters::default(),
            downstream: Mutex::default(),
            upstream: Mutex::default(),
            seed: Default::default(),
            acknowledged: watch::Sender::new(()),
            observed: watch::Sender::new(()),
        }
    }

    fn now(&self) -> Moment {
        Moment::at(self.ctx.clock.monotonic())
    }

    fn new_request_id(&self) -> u64 {
        self.ctx.random_u128() as u64
    }

    /// Performs this node's duty, and switches when it changes. Returns when consensus has stopped.
    pub async fn run(&self) {
        let mut status = self.ctx.raft.watch_status();
        loop {
            let duty = self.current_task(status.borrow_and_update().is_leader());
            tokio::select! {
                biased;
                changed = self.wait_for_task_change(duty, &mut status) => if changed.is_err() { return },
                () = self.run_task(duty) => {}
            }
            self.downstream.lock().stop_timing();
            if matches!(duty, Task::Source(_)) {
                self.seed.lock().await.take();
            }
            self.upstream.lock().stop_following();
        }
    }

    fn current_task(&self, leads: bool) -> Task {
        let view = self.ctx.raft.view();
        let state = view.state();
        let is_alone = state.mesh.topology().is_none();
        match state.role() {
            _ if is_alone && self.ctx.follow.is_empty() => Task::None,
            _ if !leads => Task::Mirror,
            Role::Active if is_alone => Task::CheckFollow,
            Role::Active => Task::Source(state.mesh.term()),
            Role::Empty | Role::Passive | Role::Fenced => Task::Follow,
        }
    }

    /// Waits until the task changes. Does not wake for each applied entry, which would add CPU time to every write.
    async fn wait_for_task_change(
        &self,
        duty: Task,
        status: &mut watch::Receiver<raft::Status>,
    ) -> Result<(), watch::error::RecvError> {
        let (mut serving, mut acknowledged) = (self.ctx.raft.watch_serving(), self.watch_progress());
        let mut observed = self.observed.subscribe();
        while self.current_task(status.borrow_and_update().is_leader()) == duty {
            tokio::select! {
                biased;
                changed = status.changed() => changed?,
                changed = serving.changed() => changed?,
                changed = acknowledged.changed() => changed?,
                changed = observed.changed() => changed?,
            }
        }
        Ok(())
    }

    async fn run_task(&self, duty: Task) {
        match duty {
            Task::None => std::future::pending().await,
            Task::Source(_) => {
                futures::future::join(self.record_commit_times(), self.maintain_topology()).await;
            }
            Task::CheckFollow => self.check_follow().await,
            Task::Follow => self.follow().await,
            Task::Mirror => self.mirror_leader().await,
        }
    }
}
