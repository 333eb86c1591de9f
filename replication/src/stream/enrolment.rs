//! Keeps the topology current on the active cluster's leader: enrolment, endpoints, and holds on history.
//!
//! A hold expires by itself after `replication.hold`. It is renewed while its cluster makes progress.

use std::time::Duration;

use raft::{Error, View};
use statemachine::cluster::AlarmKind;
use statemachine::record::EnrolledCluster;
use statemachine::{
    ApplyOutcome, ClusterId, Command, Conditions, EnrollCluster, Origin, Outcome, Proposal, RecordProgress, Rejection,
};
use tokio::time::{Instant, sleep};

use super::seeding::SESSION_TIMEOUT;
use super::{CONTACT_TIMEOUT, Interruption, Stream, step_deadline};
use crate::wire::Refusal;

const ACTOR: &str = "replication";
const PERIOD: Duration = Duration::from_millis(250);
/// The longest time between two renewals of a hold.
const RENEWAL_MS: u64 = 300_000;

/// The level of disk pressure in this cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiskPressure {
    None,
    /// Less than twice the soft mark is free. Holds of absent clusters end here, before any write is refused.
    Near,
    /// A node has reached its soft mark. All holds end.
    Short,
}

impl Stream {
    /// Enrols a cluster at its first fetch.
    pub(super) async fn enroll_once(
        &self,
        id: &ClusterId,
        endpoints: &[String],
        deadline: Instant,
    ) -> Result<Result<(), Refusal>, Error> {
        let view = self.ctx.raft.view();
        if view.state().mesh.enrolled(id).is_some() {
            return Ok(Ok(()));
        }
        if view.state().cluster.cluster().is_none() {
            return Err(Error::unavailable("the active cluster is starting"));
        }
        let committed = self
            .commit(self.enroll_command(id, endpoints.to_vec()), deadline)
            .await?;
        Ok(committed.map_err(|rejection| Refusal::NotEnrolled(rejection.detail())))
    }

    fn enroll_command(&self, id: &ClusterId, api_endpoints: Vec<String>) -> Command {
        EnrollCluster {
            id: id.clone(),
            api_endpoints,
            active_endpoints: self.ctx.own_endpoints(),
        }
        .into()
    }

    /// Commits a command if its dry run passes. Otherwise every retry would add a rejection to history.
    async fn commit(&self, command: Command, deadline: Instant) -> Result<Result<(), Rejection>, Error> {
        let view = self.ctx.raft.view();
        let proposal = Proposal {
            stamp: view.state().mesh.stamp(),
            origin: Origin::system(ACTOR, self.ctx.raft.node(), 0),
            conditions: Conditions::default(),
            command,
        };
        match to_result(statemachine::dry_run(view.state(), &proposal))? {
            Ok(()) => to_result(self.ctx.propose(ACTOR, proposal.command, deadline).await?.outcome),
            rejected => Ok(rejected),
        }
    }

    async fn try_commit(&self, command: Command) {
        if self.ctx.raft.may_serve() && self.ctx.raft.view().state().mesh.failover().is_none() {
            let result = self.commit(command, step_deadline()).await;
            if !matches!(result, Ok(Ok(()))) {
                tracing::debug!(?result, "cannot update the topology");
            }
        }
    }

    /// Holds the history that follows a seed, unless an earlier hold covers it.
    pub(super) async fn hold_for_seed(&self, id: &ClusterId, view: &View) {
        let Some(enrolled) = view.state().mesh.enrolled(id) else {
            return;
        };
        let is_covered = enrolled.hold.is_some_and(|hold| hold.revision >= view.oldest());
        if (!is_covered || self.is_renewal_due(view, enrolled)) && self.disk_pressure(view) != DiskPressure::Short {
            let (id, seeded, hold) = (id.clone(), enrolled.seeded, Some(view.position().revision));
            self.try_commit(RecordProgress { id, seeded, hold }.into()).await;
        }
    }

    pub(super) async fn maintain_topology(&self) {
        loop {
            sleep(PERIOD).await;
            self.drop_idle_seed();
            let view = self.ctx.raft.view();
            for (id, enrolled) in view
                .state()
                .mesh
                .topology()
                .map(|topology| &topology.clusters)
                .into_iter()
                .flatten()
            {
                let is_own = id == self.ctx.cluster_id();
                let endpoints = match is_own {
                    true => self.ctx.own_endpoints(),
                    false => self.follower(id).endpoints.clone(),
                };
                if !endpoints.is_empty() && endpoints != enrolled.api_endpoints {
                    self.try_commit(self.enroll_command(id, endpoints)).await;
                }
                if !is_own && let Some(progress) = self.next_progress(&view, id, enrolled) {
                    self.try_commit(progress.into()).await;
                }
            }
        }
    }

    /// Returns the change of a cluster's record that is due, if any.
    fn next_progress(&self, view: &View, id: &ClusterId, enrolled: &EnrolledCluster) -> Option<RecordProgress> {
        let follower = self.follower(id).clone();
        let progressed_within = |time| follower.last_progress.is_some_and(|at| self.now().since(at) <= time);
        let streams = follower.interruption.is_none() && progressed_within(CONTACT_TIMEOUT);
        let seeds =
            matches!(follower.interruption, Some(Interruption::Seeding { .. })) && progressed_within(SESSION_TIMEOUT);
        let (seeded, held) = (enrolled.seeded || streams, enrolled.hold.map(|hold| hold.revision));
        let hold = match self.disk_pressure(view) {
            DiskPressure::Short => None,
            _ if streams => follower.acknowledged,
            _ if seeds => held,
            DiskPressure::Near => None,
            DiskPressure::None => return None,
        };
        let is_due = if hold.is_some() {
            // A longer lease applies only once every hold has passed the change.
            let changed = view.state().mesh.last_lease_change();
            let passes_change = held.is_some() && held < changed && changed <= hold;
            passes_change || self.is_renewal_due(view, enrolled)
        } else {
            held.is_some()
        };
        (is_due || seeded != enrolled.seeded).then(|| RecordProgress {
            id: id.clone(),
            seeded,
            hold,
        })
    }

    fn is_renewal_due(&self, view: &View, enrolled: &EnrolledCluster) -> bool {
        let limit_ms = view.state().mesh.settings().replication_hold_ms;
        let period_ms = (limit_ms / 4).clamp(1000, RENEWAL_MS);
        let now_ms = self.ctx.raft.mesh_time_ms().unwrap_or_default();
        limit_ms > 0
            && enrolled
                .hold
                .is_none_or(|hold| now_ms.saturating_sub(hold.mesh_ms) >= period_ms)
    }

    fn disk_pressure(&self, view: &View) -> DiskPressure {
        let health = self.ctx.raft.health();
        if health.is_disk_low()
            || view
                .state()
                .cluster
                .alarms()
                .any(|(_, kind, _)| kind == AlarmKind::NoSpace)
        {
            DiskPressure::Short
        } else if health
            .disk()
            .is_some_and(|disk| disk.free_bytes / 2 < disk.min_free_bytes)
        {
            DiskPressure::Near
        } else {
            DiskPressure::None
        }
    }
}

/// Converts an apply outcome to a result. An unrecorded refusal is transient: the mesh is frozen, or has no lease.
fn to_result(applied: ApplyOutcome) -> Result<Result<(), Rejection>, Error> {
    match applied {
        ApplyOutcome::Recorded(recorded) => Ok(match &recorded.unit.outcome {
            Outcome::Rejected(rejection) => Err(rejection.clone()),
            Outcome::Applied { .. } | Outcome::Replayed { .. } | Outcome::Staged { .. } => Ok(()),
        }),
        ApplyOutcome::Refused(rejection) => Err(Error::unavailable(rejection.detail())),
        _ => Err(Error::unavailable("the command took no revision")),
    }
}
