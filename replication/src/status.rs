//! Builds `ReplicationStatus`: one row per cluster, and the operator's next command.

mod advice;

use std::collections::BTreeSet;
use std::time::Duration;

use proto::v1::{self, replication_status::Cluster as Row};
use raft::View;
use statemachine::cluster::FenceCause;
use statemachine::record::{self, ClusterPhase, FailoverStep, Voter};
use statemachine::{ClusterId, MeshState, Role, Term};

use crate::context::Context;
use crate::failover::{self, Emergency};
use crate::stream::{CONTACT_TIMEOUT, Interruption, Lag, LinkState, Stream};

/// Silence of the active cluster after which it counts as lost. Longer than an election.
const SILENCE: Duration = Duration::from_secs(5);
/// A failover that is older than this has outlasted the time limit of its freeze.
const FAILOVER_BRIEF_MS: u64 = 15_000;

struct Builder<'a> {
    ctx: &'a Context,
    stream: &'a Stream,
    view: &'a View,
    failover: &'a failover::Status,
    active: Option<ClusterId>,
    is_armed: bool,
}

pub(crate) fn build(
    ctx: &Context,
    stream: &Stream,
    failover: failover::Status,
    auto_failover: Option<v1::replication_status::AutoFailover>,
) -> v1::ReplicationStatus {
    let view = ctx.raft.view();
    let mesh = &view.state().mesh;
    let mut ids: BTreeSet<_> = mesh.clusters_after(None).map(|cluster| cluster.id.clone()).collect();
    ids.extend(stream.refusals().into_keys().chain([ctx.cluster_id().clone()]));
    let (term, active) = newest_active(&view, stream, &ids);
    let builder = Builder {
        ctx,
        stream,
        view: &view,
        failover: &failover,
        active,
        is_armed: auto_failover.as_ref().is_some_and(|auto| auto.state == "armed"),
    };
    let (clusters, interruptions): (Vec<_>, Vec<_>) = ids.iter().map(|id| builder.row(id)).unzip();
    let has_lease = mesh
        .topology()
        .is_some_and(|topology| topology.voters.sets().all(|set| !set.is_empty()));
    let entries = mesh
        .version_vector()
        .map(|(cluster, epoch, sequence)| v1::cluster_version_vector::Entry {
            cluster: cluster.to_string(),
            epoch: epoch.0,
            sequence,
        });
    let advice = builder.advise(&clusters, &interruptions).unwrap_or_default();
    v1::ReplicationStatus {
        advice: advice.text,
        next: advice.next,
        next_fallback: advice.fallback,
        outage: builder.outage_reason(),
        active: builder.active.map(|id| id.to_string()).unwrap_or_default(),
        epoch: term.epoch.0,
        turn: term.turn,
        mesh: ctx.raft.identity().mesh.to_string(),
        answered_by: ctx.cluster_id().to_string(),
        fencing: if has_lease { "lease" } else { "manual" }.to_owned(),
        fencing_note: failover.fencing_note,
        witness: failover.witness,
        failover: running_failover(mesh),
        version_vector: Some(v1::ClusterVersionVector {
            entries: entries.collect(),
        }),
        clusters,
        auto_failover,
    }
}

/// Returns the newest known term and its active cluster, from this cluster's history, its fence, and others' reports.
fn newest_active(view: &View, stream: &Stream, ids: &BTreeSet<ClusterId>) -> (Term, Option<ClusterId>) {
    let state = view.state();
    let is_fenced = |id: &ClusterId| state.role() == Role::Fenced && Some(id) == state.cluster.cluster();
    let recorded = (
        state.mesh.term(),
        state.mesh.active_cluster().filter(|id| !is_fenced(id)),
    );
    let fenced_by = state.cluster.fence().and_then(|fence| match &fence.cause {
        FenceCause::Superseded { by } => Some((fence.term, Some(by))),
        FenceCause::Recovered | FenceCause::RolledBack => None,
    });
    let reported = ids.iter().filter_map(|id| {
        let (report, _) = stream.observation(id)?;
        (report.role == Role::Active).then_some((report.term, Some(id)))
    });
    let (term, active) = reported.chain(fenced_by).fold(recorded, Ord::max);
    (term, active.cloned())
}

fn running_failover(mesh: &MeshState) -> Option<v1::Failover> {
    let failover = mesh.failover()?;
    let operation = mesh.operation(&failover.operation);
    Some(v1::Failover {
        operation: failover.operation.to_string(),
        from: failover.from.to_string(),
        to: failover.to.to_string(),
        step: failover.step.as_str().to_owned(),
        since: operation.map(|operation| api_records::time(operation.meta.created_wall_ms)),
    })
}

fn set_lag(row: &mut Row, lag: Lag) {
    row.lag_revisions = lag.revisions;
    row.lag_seconds = lag.time.as_millis() as f64 / 1000.0;
    row.lag_is_bound = lag.is_bound;
}

impl Builder<'_> {
    fn mesh(&self) -> &MeshState {
        &self.view.state().mesh
    }

    fn is_active(&self) -> bool {
        self.view.state().role() == Role::Active
    }

    /// Returns the time since the last message of a cluster.
    fn time_since_contact(&self, id: &ClusterId) -> Option<Duration> {
        let own = (id == self.ctx.cluster_id()).then_some(Duration::ZERO);
        let probe = self.stream.observation(id).map(|(_, age)| age);
        let stream = match self.is_active() {
            true => self.stream.progress(id).map(|progress| progress.age),
            false => self
                .stream
                .upstream()
                .filter(|tip| tip.cluster == *id)
                .map(|tip| tip.age),
        };
        [own, probe, stream]
            .into_iter()
            .flatten()
            .filter(|age| *age < Duration::MAX)
            .min()
    }

    fn role(&self, id: &ClusterId) -> Option<Role> {
        if id == self.ctx.cluster_id() {
            return Some(self.view.state().role());
        }
        let report = self.stream.observation(id).filter(|(_, age)| *age <= CONTACT_TIMEOUT);
        let streams = || self.stream.progress(id).is_some_and(|progress| progress.digest_equal);
        match report.map(|(report, _)| report.role) {
            Some(Role::Fenced) => Some(Role::Fenced),
            _ if self.active.as_ref() == Some(id) => Some(Role::Active),
            Some(Role::Passive) => Some(Role::Passive),
            _ if streams() => Some(Role::Passive),
            Some(Role::Empty) => Some(Role::Empty),
            // A cluster that was superseded in an emergency may still believe that it is active.
            _ if self.mesh().previous_active() == Some(id) && self.mesh().term().turn == 0 => None,
            _ => self
                .mesh()
                .enrolled(id)
                .map(|enrolled| if enrolled.seeded { Role::Passive } else { Role::Empty }),
        }
    }

    fn row(&self, id: &ClusterId) -> (Row, Option<Interruption>) {
        let (is_own, enrolled, silence) = (
            id == self.ctx.cluster_id(),
            self.mesh().enrolled(id),
            self.time_since_contact(id),
        );
        let endpoints = match is_own {
            true => self.ctx.own_endpoints(),
            false => enrolled
                .map(|enrolled| enrolled.api_endpoints.clone())
                .unwrap_or_default(),
        };
        let contact_ms = silence.map_or(0, |age| self.ctx.clock.wall_ms().saturating_sub(age.as_millis() as u64));
        let (can_take_over, why) = self.failover.takeover.get(id).cloned().unwrap_or_default();
        let transport = self.ctx.transport(id).filter(|_| !is_own);
        let mut row = Row {
            id: id.to_string(),
            region: self
                .mesh()
                .cluster(id)
                .map(|cluster| cluster.spec.region.clone())
                .unwrap_or_default(),
            role: self.role(id).map_or("unknown", Role::as_str).to_owned(),
            last_contact: Some(api_records::time(contact_ms)),
            can_take_over,
            why,
            transport: transport.map(|transport| transport.to_string()).unwrap_or_default(),
            endpoints: endpoints.iter().map(|address| format!("https://{address}")).collect(),
            ..Row::default()
        };
        let is_retired = self
            .mesh()
            .cluster(id)
            .is_some_and(|cluster| cluster.state == ClusterPhase::Maintenance);
        let interruption = if is_own {
            self.measure_own(&mut row)
        } else if enrolled.is_none() {
            row.lag_is_bound = true;
            // A restore retires the cluster that it replaces. Its nodes would serve the lost history.
            let why = match is_retired {
                true => "in maintenance",
                false => "has never connected; start its nodes with `[replication] follow`",
            };
            why.clone_into(&mut row.why);
            self.stream.refusals().remove(id).map(Interruption::Refused)
        } else if self.is_active() {
            self.measure_follower(id, &mut row)
        } else {
            self.measure_other(id, silence, &mut row);
            None
        };
        if let Some(interruption) = &interruption {
            interruption.link().as_str().clone_into(&mut row.link);
            // A passive cluster without a source may still take over in an emergency.
            let active_silence = self.active.as_ref().and_then(|active| self.time_since_contact(active));
            let is_emergency =
                interruption.link() == LinkState::Down || active_silence.is_none_or(|age| age > CONTACT_TIMEOUT);
            row.can_take_over &= is_own && is_emergency;
            if !row.can_take_over
                && (interruption.link() != LinkState::Down || enrolled.is_none() || row.why.is_empty())
            {
                row.why = interruption.to_string();
            } else if interruption.link() != LinkState::Down {
                row.why = format!("{}; {interruption}", row.why);
            }
        }
        // A retired region is expected to be down, so no command is suggested.
        let is_expected = is_retired && !is_own && row.link == LinkState::Down.as_str();
        (row, interruption.filter(|_| !is_expected))
    }

    fn measure_own(&self, row: &mut Row) -> Option<Interruption> {
        (row.revision, row.tails) = (self.view.position().revision.0, self.view.tails().len() as u32);
        if self.is_active() {
            return self
                .stream
                .refusals()
                .remove(self.ctx.cluster_id())
                .map(Interruption::Refused);
        }
        let unknown = Lag {
            is_bound: true,
            ..Lag::default()
        };
        set_lag(row, self.stream.upstream().map_or(unknown, |upstream| upstream.lag));
        if let Some(named) = self.failover.named.filter(|_| row.lag_is_bound) {
            row.lag_revisions = row.lag_revisions.max(named.0.saturating_sub(row.revision));
        }
        LinkState::Streaming.as_str().clone_into(&mut row.link);
        self.stream.interruption()
    }

    fn measure_follower(&self, id: &ClusterId, row: &mut Row) -> Option<Interruption> {
        let progress = self.stream.progress(id)?;
        (row.revision, row.tails) = (progress.revision.0, progress.tails);
        set_lag(row, progress.lag);
        progress.link.as_str().clone_into(&mut row.link);
        progress.interruption
    }

    /// Fills in the row of another cluster as a passive one sees it. Only the active cluster measures others' lag.
    fn measure_other(&self, id: &ClusterId, silence: Option<Duration>, row: &mut Row) {
        row.revision = self.stream.observation(id).map_or(0, |(report, _)| report.revision.0);
        row.lag_is_bound = true;
        if self.active.as_ref() != Some(id) {
            return;
        }
        let head = self
            .stream
            .upstream()
            .filter(|tip| tip.cluster == *id)
            .map(|tip| tip.head);
        let own = (self.mesh().active_cluster() == Some(id)).then(|| self.view.position().revision);
        let own = own.map(|own| own.max(self.failover.named.unwrap_or_default()));
        row.revision = row.revision.max(head.max(own).unwrap_or_default().0);
        match silence {
            Some(age) if age <= CONTACT_TIMEOUT => row.lag_is_bound = false,
            Some(age) => row.why = format!("silent for {} s", age.as_secs()),
            None => "no contact yet".clone_into(&mut row.why),
        }
    }

    fn is_active_lost(&self) -> bool {
        let is_silent = |id: &ClusterId| self.time_since_contact(id).is_none_or(|age| age > SILENCE);
        self.active
            .as_ref()
            .is_none_or(|id| is_silent(id) || self.role(id) == Some(Role::Fenced))
    }

    /// Returns true if the active cluster is silent here, but another voter hears it.
    fn is_only_link_down(&self) -> bool {
        self.is_active_lost() && matches!(self.failover.emergency, Emergency::ActiveIsHeard { .. })
    }

    fn is_in_brief_failover(&self) -> bool {
        let operation = self
            .mesh()
            .failover()
            .and_then(|failover| self.mesh().operation(&failover.operation));
        operation.is_some_and(|operation| {
            self.ctx.clock.wall_ms().saturating_sub(operation.meta.created_wall_ms) < FAILOVER_BRIEF_MS
        })
    }

    /// Returns true if this cluster is the active one but may not serve. The result is valid only on a leader.
    fn lacks_lease(&self) -> bool {
        self.is_active()
            && self.active.as_ref() == Some(self.ctx.cluster_id())
            && self.mesh().topology().is_some()
            && !self.ctx.raft.may_serve()
            && !self.is_in_brief_failover()
    }

    /// Returns the active cluster if it is another one and reports that it has no lease.
    fn unleased_active(&self) -> Option<&ClusterId> {
        let is_unleased = |id: &&ClusterId| self.failover.unleased.contains(&Voter::Cluster((*id).clone()));
        self.active
            .as_ref()
            .filter(is_unleased)
            .filter(|_| !self.is_in_brief_failover())
    }

    /// Returns a failover that is overdue and still blocks writes.
    fn stuck_failover(&self) -> Option<&record::Failover> {
        let failover = self.mesh().failover().filter(|_| !self.is_in_brief_failover())?;
        // This cluster's copy may be behind, so the active cluster's own report decides.
        let (role, head) = match self.active.as_ref()? {
            id if id == self.ctx.cluster_id() => (self.view.state().role(), self.view.position().revision),
            id => self
                .stream
                .observation(id)
                .map(|(report, _)| (report.role, report.revision))?,
        };
        let is_frozen = matches!(failover.step, FailoverStep::Frozen { revision, .. } if revision == head);
        (is_frozen || role != Role::Active).then_some(failover)
    }

    /// Returns the reason why writes have stopped.
    fn outage_reason(&self) -> Option<String> {
        let (own, role) = (self.ctx.cluster_id(), self.view.state().role());
        let can_judge = self.ctx.raft.status().is_leader()
            && role != Role::Empty
            && self.mesh().topology().is_some()
            && !self.is_only_link_down();
        let why = if can_judge && self.lacks_lease() {
            format!("the active cluster {own} has no lease from the other regions")
        } else if can_judge && self.is_active_lost() {
            match &self.active {
                Some(id) if self.role(id) == Some(Role::Fenced) => {
                    format!(
                        "cluster {id} is fenced; `mesh status --in-cluster {id}` shows if its disks were rolled back"
                    )
                }
                Some(id) => format!("the active cluster {id} does not respond"),
                None => "no cluster is active".to_owned(),
            }
        } else if can_judge && let Some(id) = self.unleased_active() {
            format!("the active cluster {id} has no lease from the other regions")
        } else if can_judge && let Some(failover) = self.stuck_failover() {
            format!("the hand-over from {} to {} is stuck", failover.from, failover.to)
        } else {
            return (role == Role::Fenced).then(|| format!("cluster {own} is fenced and takes no writes"));
        };
        Some(format!("the mesh takes no writes, because {why}"))
    }
}
