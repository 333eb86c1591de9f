//! Runs the leader's [`Observer`], publishes its results to the API, and replicates them.

mod gaps;

use std::{mem, sync::Arc, time::Duration};

use raft::{Error, Threads, View};
use serving::{Input, Interruption, Observer};
use statemachine::{Revision, Stamp};
use tokio::time::Instant;

use self::gaps::Gap;
pub(crate) use self::gaps::Gaps;
use crate::{
    controller::{Controller, Node, PassOutcome},
    presence::HeartbeatTracker,
};

/// The time between passes, unless they are expensive.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a pass, as a multiple of its length, and the most by which it exceeds that length.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A pass that is later than this shows a stall. A shorter one hides nothing, because peers repeat their reports.
const STALL_MIN: Duration = Duration::from_secs(3);
/// The most revisions that are searched for the last commit before a restart.
const SEARCHED_MAX: usize = 1_000;

fn wall_ms_of(view: &View, revision: Revision) -> Option<u64> {
    Some(view.unit(revision).ok()??.unit.stamp.wall_ms)
}

/// Returns the wall time of the last commit before a time, or that time if the history does not tell.
fn last_commit_before(view: &View, at_ms: u64) -> u64 {
    let revisions = (1..=view.position().revision.0).rev().take(SEARCHED_MAX);
    let mut times = revisions.map_while(|revision| wall_ms_of(view, Revision(revision)));
    times.find(|wall_ms| *wall_ms < at_ms).unwrap_or(at_ms)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// This node's account of the time before a pass.
#[derive(Clone, Copy)]
struct Absence {
    /// The length of a time without a working leader that has ended since the last pass, or 0.
    leaderless_ms: u64,
    /// The time for which no leader has lasted, or 0.
    unsettled_ms: u64,
    /// True if that time began before this node could see it.
    has_unseen_start: bool,
    /// The longest lease that a peer may hold. It exceeds the setting for a while after that is lowered.
    longest_lease_ms: u64,
}

impl Absence {
    fn interruption(self, view: &View, is_paused: bool, now_ms: u64) -> Interruption {
        let mut lost_ms = now_ms.saturating_sub(self.unsettled_ms.max(self.leaderless_ms));
        if self.has_unseen_start {
            lost_ms = last_commit_before(view, lost_ms);
        }

        // A lost history may have granted leases of any length.
        let renewed_ms = now_ms.saturating_sub(self.leaderless_ms);
        let cut = view.state().mesh.last_cut();
        let cut_ms = cut.and_then(|cut| wall_ms_of(view, cut.fork.next()));
        let has_lost_leases = is_paused || cut_ms >= Some(renewed_ms.saturating_sub(self.longest_lease_ms));
        let has_outlasted_leases = self.leaderless_ms > self.longest_lease_ms && !has_lost_leases;

        Interruption {
            lost_ms,
            was_absent: self.has_unseen_start,
            leases_ended_ms: has_outlasted_leases.then_some(renewed_ms + self.longest_lease_ms),
        }
    }
}

/// Observes whether shards are served while this node leads.
pub(crate) struct Serving {
    heartbeats: HeartbeatTracker,
    gaps: Gaps,
    threads: Threads,
    observer: Observer,
    next: Instant,
    /// The time of the next pass on the node's clock, which includes suspends.
    due: Option<Duration>,
}

impl Serving {
    pub fn new(heartbeats: HeartbeatTracker, gaps: Gaps, threads: Threads) -> Self {
        Self {
            heartbeats,
            gaps,
            threads,
            observer: Observer::default(),
            next: Instant::now(),
            due: None,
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
        if !self.gaps.has_quorum() {
            return Ok(PassOutcome::Again(INTERVAL / 5));
        }
        let uptime = node.clock.monotonic();
        let late = self.due.replace(uptime).map(|due| uptime.saturating_sub(due));
        let stall = late.filter(|late| *late > STALL_MIN);
        // Heartbeats are tracked only once the state has all commits of earlier leaders.
        let Some((reports, leases)) = self.heartbeats.reports().zip(self.heartbeats.leases()) else {
            return Ok(PassOutcome::Again(INTERVAL / 5));
        };
        let now = Stamp {
            mesh_time_ms: node.handle.mesh_time_ms()?,
            wall_ms: node.clock.wall_ms(),
        };

        let unsettled = self.gaps.unsettled();
        let length_ms = |gap: Option<Gap>| gap.map_or(0, |gap| millis(uptime.saturating_sub(gap.since)));
        let absence = Absence {
            leaderless_ms: length_ms(self.gaps.take_leaderless(uptime)).max(stall.map_or(0, millis)),
            unsettled_ms: length_ms(unsettled),
            has_unseen_start: unsettled.is_some_and(|gap| gap.has_unseen_start),
            longest_lease_ms: leases.longest_ms(),
        };

        let view = node.handle.view();
        let heartbeats = self.heartbeats.clone();
        let mut observer = mem::take(&mut self.observer);
        let observe = move || {
            let began = Instant::now();
            let mesh = &view.state().mesh;
            let is_paused = leases.is_any_paused();
            let was_interrupted = observer.is_new() || absence.leaderless_ms > 0;
            let live = observer.observe(&Input {
                mesh,
                reports: &reports,
                ahead: &heartbeats.peers_ahead(),
                expired: &heartbeats.peers_without_lease(mesh, now.mesh_time_ms),
                leases: &leases,
                interruption: was_interrupted.then(|| absence.interruption(&view, is_paused, now.wall_ms)),
                now,
            });
            (observer.writes(mesh, now), observer, live, began.elapsed())
        };
        let (writes, observer, live, spent) = node.compute(self.threads, observe).await?;
        self.observer = observer;
        self.heartbeats.set_live(Some(Arc::new(live)));
        let pause = spent.saturating_mul(PAUSE_FACTOR).clamp(INTERVAL, PAUSE_MAX + spent);
        (self.next, self.due) = (Instant::now() + pause, Some(node.clock.monotonic() + pause));
        node.propose_all("serving", writes)
            .await
            .inspect_err(|_| self.observer.retry_writes())?;
        Ok(PassOutcome::Idle)
    }
}
