//! The active cluster's measurements of the clusters that follow it.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, MutexGuard};
use raft::View;
use statemachine::{ClusterId, MeshState, Revision, Term};
use tokio::sync::watch;

use super::flow::Pacer;
use super::lag::{CommitTimes, Lag, Moment};
use super::seeding::SESSION_TIMEOUT;
use super::{CONTACT_TIMEOUT, Interruption, LinkState, Stream};
use crate::wire::{Refusal, stream::SeedCause};

/// The resolution of commit times.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of refused clusters that status shows, and the time for which it shows each.
const REFUSALS_MAX: usize = 16;
const REFUSAL_TTL: Duration = Duration::from_secs(15);

/// A following cluster's progress.
#[derive(Debug, Clone)]
pub(crate) struct Progress {
    /// The last revision that its majority is known to have.
    pub revision: Revision,
    /// True if its chain and digest at that revision matched.
    pub digest_equal: bool,
    /// The time since its last request; `Duration::MAX` if none is known.
    pub age: Duration,
    pub lag: Lag,
    pub link: LinkState,
    pub interruption: Option<Interruption>,
    pub tails: u32,
}

#[derive(Debug, Default, Clone)]
pub(super) struct Follower {
    pub acknowledged: Option<Revision>,
    pub last_contact: Option<Moment>,
    /// The last time at which it advanced, was caught up, or read a seed.
    pub last_progress: Option<Moment>,
    /// The commit time of the revision after `acknowledged`, as an earlier leader measured it.
    pub behind_since: Option<Moment>,
    /// True if this entry comes from an earlier leader, and the follower has not yet called this one.
    pub inherited: bool,
    pub interruption: Option<Interruption>,
    pub endpoints: Vec<String>,
    pub tails: u32,
    pub pacer: Pacer,
    pub serial: Option<u64>,
}

/// Commit times since this node began to lead.
struct Timing {
    commits: CommitTimes,
    began: Moment,
    began_wall_ms: u64,
}

#[derive(Default)]
pub(super) struct DownstreamState {
    term: Term,
    followers: BTreeMap<ClusterId, Follower>,
    refusals: BTreeMap<ClusterId, (Refusal, Moment)>,
    timing: Option<Timing>,
}

impl DownstreamState {
    pub fn stop_timing(&mut self) {
        self.timing = None;
    }
}

impl Stream {
    /// Locks the entry of a cluster that has a descriptor. Entries of an earlier term are dropped.
    pub(super) fn follower(&self, id: &ClusterId) -> MappedMutexGuard<'_, Follower> {
        let mut table = self.downstream.lock();
        let term = self.ctx.raft.view().state().mesh.term();
        if std::mem::replace(&mut table.term, term) != term {
            table.followers.clear();
        }
        MutexGuard::map(table, |table| table.followers.entry(id.clone()).or_default())
    }

    /// Records commit times while this node leads the active cluster.
    pub(super) async fn record_commit_times(&self) {
        let mut applied = self.ctx.raft.watch_applied();
        let head = || self.ctx.raft.view().position().revision;
        self.downstream.lock().timing = Some(Timing {
            commits: CommitTimes::after(head()),
            began: self.now(),
            began_wall_ms: self.ctx.clock.wall_ms(),
        });
        while applied.changed().await.is_ok() {
            if let Some(timing) = &mut self.downstream.lock().timing {
                timing.commits.record(head(), self.now());
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Returns the age of the first commit after `revision`; zero if there is none.
    pub(super) fn lag_after(&self, view: &View, revision: Revision) -> Duration {
        if revision >= view.position().revision {
            return Duration::ZERO;
        }
        let now = self.now();
        let (began, began_wall_ms) = match &self.downstream.lock().timing {
            Some(timing) => match timing.commits.age(revision.next(), now) {
                Some(age) => return age,
                None => (timing.began, timing.began_wall_ms),
            },
            None => (now, self.ctx.clock.wall_ms()),
        };
        // An earlier leader committed it. Mesh time is unsuitable here: it slews, and skips outages.
        let unit = view.unit(revision.next().max(view.oldest())).ok().flatten();
        let before_ms = unit.map_or(0, |unit| began_wall_ms.saturating_sub(unit.unit.stamp.wall_ms));
        now.since(began) + Duration::from_millis(before_ms)
    }

    /// Returns an enrolled cluster's progress, as the active cluster sees it.
    pub fn progress(&self, id: &ClusterId) -> Option<Progress> {
        let (view, now) = (self.ctx.raft.view(), self.now());
        let recorded = recorded_revision(&view.state().mesh, id)?;
        let follower = self.follower(id).clone();
        let revision = follower.acknowledged.unwrap_or(recorded);
        let age = follower.last_contact.map_or(Duration::MAX, |heard| now.since(heard));
        let refused = self.refusals().remove(id).map(Interruption::Refused);
        let (has, oldest) = (revision, view.oldest());
        let interruption = match refused.or(follower.interruption) {
            Some(Interruption::Seeding { cause, .. }) if age > SESSION_TIMEOUT => Some(Interruption::SeedNeeded(cause)),
            Some(interruption) => Some(interruption),
            None if follower.acknowledged.is_some() && has < oldest => {
                Some(Interruption::SeedNeeded(SeedCause::Compacted { has, oldest }))
            }
            None if follower.last_contact.is_none() => Some(Interruption::Down("no contact yet".to_owned())),
            None => (age > CONTACT_TIMEOUT).then(|| Interruption::Down(format!("silent for {} s", age.as_secs()))),
        };
        let link = interruption.as_ref().map_or(LinkState::Streaming, Interruption::link);
        let inherited = follower.behind_since.map(|since| now.since(since));
        Some(Progress {
            revision,
            digest_equal: follower.acknowledged.is_some()
                && !follower.inherited
                && matches!(link, LinkState::Streaming | LinkState::Down),
            age,
            lag: Lag {
                revisions: view.position().revision.0.saturating_sub(revision.0),
                time: inherited.unwrap_or_else(|| self.lag_after(&view, revision)),
                is_bound: age > CONTACT_TIMEOUT || follower.inherited,
            },
            link,
            interruption,
            tails: follower.tails,
        })
    }

    /// Returns a receiver that is notified of every acknowledgement, and of every request for a seed.
    pub fn watch_progress(&self) -> watch::Receiver<()> {
        self.acknowledged.subscribe()
    }

    /// Records that this node refused a cluster, for status.
    pub fn record_refusal(&self, id: &ClusterId, refusal: &Refusal) {
        let shown = self.refusals();
        if shown.len() < REFUSALS_MAX || shown.contains_key(id) {
            if shown.get(id) != Some(refusal) {
                tracing::warn!(cluster = %id, %refusal, next = refusal.next_command(), "replication request refused");
            }
            self.downstream
                .lock()
                .refusals
                .insert(id.clone(), (refusal.clone(), self.now()));
        }
    }

    pub(super) fn forget_refusal(&self, id: &ClusterId) {
        self.downstream.lock().refusals.remove(id);
    }

    /// Returns the clusters that this node has refused lately.
    pub fn refusals(&self) -> BTreeMap<ClusterId, Refusal> {
        let (mut table, now) = (self.downstream.lock(), self.now());
        table.refusals.retain(|_, (_, at)| now.since(*at) < REFUSAL_TTL);
        table
            .refusals
            .iter()
            .map(|(id, (refusal, _))| (id.clone(), refusal.clone()))
            .collect()
    }
}

/// Returns the last revision that an enrolled cluster has according to the mesh state: its hold, or its last own write.
fn recorded_revision(mesh: &MeshState, id: &ClusterId) -> Option<Revision> {
    let enrolled = mesh.enrolled(id)?;
    let held = enrolled
        .hold
        .as_ref()
        .filter(|_| enrolled.seeded)
        .map(|hold| hold.revision);
    let written = mesh.timelines().windows(2).rfind(|pair| pair[0].cluster == *id);
    Some(held.max(written.map(|pair| pair[1].fork)).unwrap_or_default())
}
