//! Runs the leader's [`Observer`], publishes its results to the API, and replicates them.

mod gaps;

use std::{mem, sync::Arc, time::Duration};

use raft::{Error, Threads, View};
use statemachine::{
    Revision, Stamp,
    serving::{Input, Observer},
};
use tokio::time::Instant;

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
/// A pass that is later than this shows a stall, in which no lease was granted.
const STALL_MIN: Duration = Duration::from_secs(1);
/// The most revisions that are searched for the last commit before a restart.
const SEARCHED_MAX: usize = 1_000;
/// A new leader records the time before it within this time.
const FIRST_WRITE_MS: u64 = 5_000;
/// A longer time between two commits is taken for a quiet mesh.
const UNRECORDED_MAX_MS: u64 = 60_000;

fn wall_ms_of(view: &View, revision: Revision) -> Option<u64> {
    Some(view.unit(revision).ok()??.unit.stamp.wall_ms)
}

/// Returns the wall time of the last commit before a time, or that time if the history does not tell.
fn last_commit_before(view: &View, at_ms: u64) -> u64 {
    let revisions = (1..=view.position().revision.0).rev().take(SEARCHED_MAX);
    let mut times = revisions.map_while(|revision| wall_ms_of(view, Revision(revision)));
    times.find(|wall_ms| *wall_ms < at_ms).unwrap_or(at_ms)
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
        let Some((reports, longest_lease_ms)) = self.heartbeats.reports().zip(self.heartbeats.longest_lease_ms())
        else {
            return Ok(PassOutcome::Again(INTERVAL / 5));
        };
        let now = Stamp {
            mesh_time_ms: node.handle.mesh_time_ms()?,
            wall_ms: node.clock.wall_ms(),
        };
        let (gap, unsettled) = (self.gaps.take_leaderless(uptime), self.gaps.unsettled());
        let millis = |time: Option<Duration>| u64::try_from(time.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        let [leaderless_ms, unsettled_for_ms] =
            [gap, unsettled].map(|gap| millis(gap.map(|gap| uptime.saturating_sub(gap.since)).max(stall)));
        let (view, heartbeats) = (node.handle.view(), self.heartbeats.clone());
        let mut observer = mem::take(&mut self.observer);
        let observe = move || {
            let mut unsettled_ms = now.wall_ms.saturating_sub(unsettled_for_ms);
            let mut unrecorded_ms = unsettled_ms;
            let resumes = observer.resumes_after(leaderless_ms);
            if resumes && unsettled.is_some_and(|gap| gap.is_first) {
                unsettled_ms = last_commit_before(&view, unsettled_ms);
                let earlier_ms = last_commit_before(&view, unsettled_ms.saturating_sub(FIRST_WRITE_MS));
                if earlier_ms + UNRECORDED_MAX_MS >= unsettled_ms {
                    unrecorded_ms = earlier_ms;
                }
            }
            let (mesh, began) = (&view.state().mesh, Instant::now());
            let cut = mesh.last_cut().filter(|_| resumes);
            let live = observer.observe(&Input {
                mesh,
                reports: &reports,
                ahead: &heartbeats.peers_ahead(),
                is_paused: heartbeats.are_leases_paused() != Some(false),
                cut_ms: cut.and_then(|cut| wall_ms_of(&view, cut.fork.next())),
                longest_lease_ms,
                leaderless_ms,
                was_absent: gap.is_some_and(|gap| gap.is_first) || unsettled.is_some_and(|gap| gap.has_pause),
                unsettled_ms,
                unrecorded_ms,
                now,
            });
            (observer.writes(mesh, now), observer, live, began.elapsed())
        };
        let (writes, observer, live, spent) = node.compute(self.threads, observe).await?;
        self.observer = observer;
        self.heartbeats.set_live(Some(Arc::new(live)));
        let pause = spent.saturating_mul(PAUSE_FACTOR).clamp(INTERVAL, PAUSE_MAX + spent);
        (self.next, self.due) = (Instant::now() + pause, Some(node.clock.monotonic() + pause));
        node.propose_all("serving", writes.into_iter().map(Into::into).collect())
            .await
            .inspect_err(|_| self.observer.retry_writes())?;
        Ok(PassOutcome::Idle)
    }
}
