//! A following cluster's knowledge of the other clusters, and its choice of a source.

use std::collections::BTreeMap;
use std::time::Duration;

use statemachine::{ClusterId, Revision, Role, Term};

use super::lag::{Lag, Moment};
use super::{CONTACT_TIMEOUT, Interruption, Stream};
use crate::wire::stream::{SeedCause, Tip};

/// The period over which the active cluster's write rate is averaged.
const RATE_PERIOD: Duration = Duration::from_secs(5);
/// Maximum number of clusters whose last report is kept.
const OBSERVATIONS_MAX: usize = 32;

/// The active cluster, as of its last tip.
#[derive(Debug, Clone)]
pub(crate) struct Upstream {
    pub cluster: ClusterId,
    pub head: Revision,
    /// The time since the tip.
    pub age: Duration,
    /// This cluster has every write that was acknowledged before this time, by this node's wall clock.
    pub complete_wall_ms: u64,
    pub writes_per_second: u64,
    pub lag: Lag,
}

/// A cluster's last report of itself.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observation {
    pub term: Term,
    pub revision: Revision,
    pub role: Role,
    at: Moment,
}

#[derive(Debug, Clone)]
pub(super) struct LastTip {
    pub cluster: ClusterId,
    pub term: Term,
    pub head: Revision,
    pub received: Moment,
    /// The commit time of the first missing unit, or the time of the tip if none is missing.
    pub behind_since: Moment,
    /// `behind_since` of the last tip that was sent under a valid lease.
    pub complete_as_of: Option<Moment>,
    pub writes_per_second: u64,
}

#[derive(Default)]
pub(super) struct UpstreamState {
    observations: BTreeMap<ClusterId, Observation>,
    /// The newest term that another cluster or the witness has reported, and its active cluster.
    pub newest: Option<(Term, ClusterId)>,
    pub tip: Option<LastTip>,
    /// The heads at the start of the previous and the current rate period.
    rate: Option<[(Revision, Moment); 2]>,
    pub interruption: Option<Interruption>,
    /// Set if this side has decided on a seeding.
    pub reseed: Option<SeedCause>,
}

impl UpstreamState {
    pub fn stop_following(&mut self) {
        (self.interruption, self.reseed, self.rate) = (None, None, None);
    }

    pub fn record_tip(&mut self, cluster: &ClusterId, tip: &Tip, behind_since: Moment, now: Moment) {
        let starts = self.rate.get_or_insert([(tip.head, now); 2]);
        if now.since(starts[1].1) > RATE_PERIOD {
            *starts = [starts[1], (tip.head, now)];
        }
        let (head, since) = starts[0];
        let rate = tip.head.0.saturating_sub(head.0) as f64 / now.since(since).as_secs_f64().max(1.0);
        let complete = self.tip.as_ref().and_then(|last| last.complete_as_of);
        self.tip = Some(LastTip {
            cluster: cluster.clone(),
            term: tip.term,
            head: tip.head,
            received: now,
            behind_since,
            complete_as_of: complete.max(tip.serving.then_some(behind_since)),
            writes_per_second: rate.round() as u64,
        });
    }
}

impl Stream {
    /// Records a cluster's report. If the table is full, the oldest report is dropped.
    pub fn observe(&self, id: &ClusterId, term: Term, revision: Revision, role: Role) {
        let observation = Observation {
            term,
            revision,
            role,
            at: self.now(),
        };
        let mut table = self.upstream.lock();
        table.observations.insert(id.clone(), observation);
        if table.observations.len() > OBSERVATIONS_MAX {
            let oldest = table.observations.values().map(|report| report.at).min();
            table.observations.retain(|_, report| Some(report.at) != oldest);
        }
        drop(table);
        self.observed.send_replace(());
    }

    /// Returns a cluster's last report, and its age.
    pub fn observation(&self, id: &ClusterId) -> Option<(Observation, Duration)> {
        let observation = *self.upstream.lock().observations.get(id)?;
        Some((observation, self.now().since(observation.at)))
    }

    /// Returns the best source among the clusters in contact: the active one of the newest term, or one that is ahead.
    pub(super) fn best_source(&self) -> Option<(ClusterId, Role)> {
        let (view, now) = (self.ctx.raft.view(), self.now());
        let own = (view.state().mesh.term(), false, view.position().revision);
        let rank = |report: &Observation| (report.term, report.role == Role::Active, report.revision);
        let table = self.upstream.lock();
        let useful = table
            .observations
            .iter()
            .filter(|(_, report)| now.since(report.at) <= CONTACT_TIMEOUT && rank(report) > own);
        useful
            .max_by_key(|(_, report)| rank(report))
            .map(|(id, report)| (id.clone(), report.role))
    }

    /// Returns the last tip, unless this cluster's history has since moved to a later term.
    pub(super) fn last_tip(&self) -> Option<LastTip> {
        let term = self.ctx.raft.view().state().mesh.term();
        self.upstream.lock().tip.clone().filter(|tip| tip.term >= term)
    }

    /// Returns the active cluster as a following cluster last saw it.
    pub fn upstream(&self) -> Option<Upstream> {
        let (tip, now) = (self.last_tip()?, self.now());
        let revisions = tip.head.0.saturating_sub(self.ctx.raft.view().position().revision.0);
        let (age, behind) = (now.since(tip.received), now.since(tip.behind_since));
        Some(Upstream {
            cluster: tip.cluster,
            head: tip.head,
            age,
            complete_wall_ms: self.ctx.clock.wall_ms().saturating_sub(behind.as_millis() as u64),
            writes_per_second: tip.writes_per_second,
            lag: Lag {
                revisions,
                time: if revisions == 0 { Duration::ZERO } else { behind },
                is_bound: age > CONTACT_TIMEOUT,
            },
        })
    }

    /// Returns the time since this node was last known to have every acknowledged write.
    pub fn staleness(&self) -> Option<Duration> {
        Some(self.now().since(self.last_tip()?.complete_as_of?))
    }

    /// Returns the reason why this cluster is not streaming, if it is not.
    pub fn interruption(&self) -> Option<Interruption> {
        let in_contact = self.upstream().is_some_and(|upstream| !upstream.lag.is_bound);
        let table = self.upstream.lock();
        match table
            .interruption
            .clone()
            .or(table.reseed.map(Interruption::SeedNeeded))
        {
            Some(Interruption::Down(_)) | None if in_contact => None,
            None => Some(Interruption::Down("no contact with the active cluster".to_owned())),
            interruption => interruption,
        }
    }

    /// Makes the follower loop seed this cluster again.
    pub fn request_seed(&self) {
        self.upstream.lock().reseed = Some(SeedCause::Requested);
    }
}
