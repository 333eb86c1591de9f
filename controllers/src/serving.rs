//! Runs the leader's [`Observer`], publishes its results to the API, and replicates them.

use std::{mem, sync::Arc, time::Duration};

use parking_lot::Mutex;
use raft::{Error, Threads, View};
use statemachine::{
    Revision, Stamp,
    serving::{Input, Observer},
};
use tokio::{sync::watch, time::Instant};

use crate::{
    controller::{Controller, Node, PassOutcome},
    presence::HeartbeatTracker,
};

/// The time between passes, unless they are expensive.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a pass, as a multiple of its length, and the most by which it exceeds that length.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A pass that is later than this shows a stall, in which no lease was granted.
const STALL_MIN: Duration = Duration::from_secs(1);
/// A time without a quorum that ended earlier than this was ended by another leader.
const TAKE_OVER_MAX: Duration = Duration::from_secs(3);
/// The most revisions that are searched for the last commit before a restart.
const SEARCHED_MAX: usize = 1_000;

/// This node's last time without a quorum. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct QuorumGap(Arc<Mutex<Option<Gap>>>);

#[derive(Clone, Copy)]
struct Gap {
    lost: Instant,
    /// `None` while it lasts.
    regained: Option<Instant>,
    /// True if it began with this process.
    is_first: bool,
}

impl QuorumGap {
    /// Records each gap, until the node stops. A short quorum does not end the first one.
    pub async fn follow(self, mut status: watch::Receiver<raft::Status>) {
        let mut is_first = true;
        loop {
            let (lost, regained) = (Instant::now(), None);
            let gap = Gap {
                lost,
                regained,
                is_first: is_first || self.take().is_some_and(|gap| gap.is_first),
            };
            *self.0.lock() = Some(gap);
            if status.wait_for(|status| status.quorum.ok).await.is_err() {
                return;
            }
            let regained = Some(Instant::now());
            *self.0.lock() = Some(Gap { regained, ..gap });
            if status.wait_for(|status| !status.quorum.ok).await.is_err() {
                return;
            }
            is_first = false;
        }
    }

    fn lasts(&self) -> bool {
        self.0.lock().is_some_and(|gap| gap.regained.is_none())
    }

    /// Returns a gap that has just ended, once.
    fn take(&self) -> Option<Gap> {
        let is_recent = |gap: &mut Gap| gap.regained.is_some_and(|at| at.elapsed() < TAKE_OVER_MAX);
        self.0.lock().take_if(is_recent)
    }
}

/// Returns the wall time of the last commit before a time, or that time if the history does not tell.
fn last_commit_before(view: &View, at_ms: u64) -> u64 {
    let revisions = (1..=view.position().revision.0).rev().take(SEARCHED_MAX);
    let mut times = revisions.map_while(|revision| Some(view.unit(Revision(revision)).ok()??.unit.stamp.wall_ms));
    times.find(|wall_ms| *wall_ms < at_ms).unwrap_or(at_ms)
}

/// Observes whether shards are served while this node leads.
pub(crate) struct Serving {
    heartbeats: HeartbeatTracker,
    gap: QuorumGap,
    threads: Threads,
    observer: Observer,
    next: Instant,
}

impl Serving {
    pub fn new(heartbeats: HeartbeatTracker, gap: QuorumGap, threads: Threads) -> Self {
        Self {
            heartbeats,
            gap,
            threads,
            observer: Observer::default(),
            next: Instant::now(),
        }
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.heartbeats.set_live(None);
    }
}

impl Controller for Serving {
    fn name(&self) -> &'static str {
        "serving"
    }

    fn period(&self) -> Duration {
        INTERVAL
    }

    fn runs_while_frozen(&self) -> bool {
        true
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let began = Instant::now();
        if began < self.next {
            return Ok(PassOutcome::Again(self.next - began));
        }
        // The first pass after a gap has to know of it, and the node's status lags a little.
        if self.gap.lasts() {
            return Ok(PassOutcome::Again(INTERVAL / 5));
        }
        let stall = Some(began - mem::replace(&mut self.next, began)).filter(|late| *late > STALL_MIN);
        // Heartbeats are tracked only once the state has all commits of earlier leaders.
        let Some(reports) = self.heartbeats.reports() else {
            return Ok(PassOutcome::Again(INTERVAL / 5));
        };
        let now = Stamp {
            mesh_time_ms: node.handle.mesh_time_ms()?,
            wall_ms: node.clock.wall_ms(),
        };
        let gap = self.gap.take();
        let leaderless = gap.map(|gap| gap.lost.elapsed()).max(stall).unwrap_or_default();
        let (view, heartbeats) = (node.handle.view(), self.heartbeats.clone());
        let leaderless_ms = u64::try_from(leaderless.as_millis()).unwrap_or(u64::MAX);
        let started_ms = gap
            .filter(|gap| gap.is_first)
            .map(|_| now.wall_ms.saturating_sub(leaderless_ms));
        let mut observer = mem::take(&mut self.observer);
        let observe = move || {
            let (mesh, began) = (&view.state().mesh, Instant::now());
            let live = observer.observe(&Input {
                mesh,
                reports: &reports,
                ahead: &heartbeats.peers_ahead(),
                is_paused: heartbeats.are_leases_paused(),
                leaderless_ms,
                restarted_after_ms: started_ms.map(|at_ms| last_commit_before(&view, at_ms)),
                now,
            });
            (observer.writes(mesh, now), observer, live, began.elapsed())
        };
        let (writes, observer, live, spent) = node.compute(self.threads, observe).await?;
        self.observer = observer;
        self.heartbeats.set_live(Some(Arc::new(live)));
        self.next = Instant::now() + spent.saturating_mul(PAUSE_FACTOR).clamp(INTERVAL, PAUSE_MAX + spent);
        node.propose_all("serving", writes.into_iter().map(Into::into).collect())
            .await?;
        Ok(PassOutcome::Idle)
    }
}
