//! Runs the leader's [`Observer`], publishes its results to the API, and replicates them.

use std::{mem, sync::Arc, time::Duration};

use parking_lot::Mutex;
use raft::{Error, Threads};
use statemachine::{
    Stamp,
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

/// This node's last time without a quorum. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct QuorumGap(Arc<Mutex<Option<Gap>>>);

#[derive(Clone, Copy)]
struct Gap {
    lost: Instant,
    regained: Instant,
    /// True if it began with this process.
    is_first: bool,
}

impl QuorumGap {
    /// Records each gap, until the node stops.
    pub async fn follow(self, mut status: watch::Receiver<raft::Status>) {
        let (mut lost, mut is_first) = (Instant::now(), true);
        while status.wait_for(|status| status.quorum.ok).await.is_ok() {
            let regained = Instant::now();
            *self.0.lock() = Some(Gap {
                lost,
                regained,
                is_first,
            });
            if status.wait_for(|status| !status.quorum.ok).await.is_err() {
                return;
            }
            (lost, is_first) = (Instant::now(), false);
        }
    }

    /// Returns a gap that has just ended, once.
    fn take(&self) -> Option<Gap> {
        self.0
            .lock()
            .take()
            .filter(|gap| gap.regained.elapsed() < TAKE_OVER_MAX)
    }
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
        let mut observer = mem::take(&mut self.observer);
        let observe = move || {
            let (mesh, began) = (&view.state().mesh, Instant::now());
            let live = observer.observe(&Input {
                mesh,
                reports: &reports,
                ahead: &heartbeats.peers_ahead(),
                is_paused: heartbeats.are_leases_paused(),
                leaderless_ms: u64::try_from(leaderless.as_millis()).unwrap_or(u64::MAX),
                has_restarted: gap.is_some_and(|gap| gap.is_first),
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
