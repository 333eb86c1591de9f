//! Commands that begin a new epoch: the emergency promotion, and the reclaim after an abandoned one.

use std::collections::BTreeSet;

use super::{
    LEVEL, TIMELINES_MAX, active_cluster, check_unchanged, clone_topology, hand_over::end_failover, put_topology,
    swap_roles, topology_target, voters::check_version,
};
use crate::{
    ClusterId, Effects, Epoch, Event, Handler, MeshState, Reclaim, Record, Rejection, Seize, Term, TimelineId, View,
    base::term::FIRST_RESTORED_SLOT,
    check,
    handlers::{check_quota, mesh::restore_mesh::fork, require_cluster},
    record::{Approvers, Cluster, ClusterPhase, Config, EnrolledCluster, Kind, OperationState, Voter, VoterConfig},
};

impl Handler for Seize {
    fn action(&self) -> &'static str {
        "clusters.promote"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Cluster, self.cluster.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn new_timeline(&self) -> Option<TimelineId> {
        Some(self.timeline)
    }

    /// A passive cluster cannot stage a request. The proposer calls [`crate::State::check_endorsed`] instead.
    fn approvers(&self, _mesh: &MeshState) -> Approvers {
        Approvers::None
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let mut topology = clone_topology(view)?;
        check_new_epoch(view, &self.cluster, self.from, self.epoch)?;
        check_version(&topology, self.voters)?;
        let (mesh, timeline) = fork(view, &self.cluster, self.timeline, self.epoch)?;
        let restored = EnrolledCluster {
            slot: self.epoch.slot(),
            ..EnrolledCluster::default()
        };
        topology.clusters.entry(self.cluster.clone()).or_insert(restored);
        let mut effects = swap_roles(view, &mut topology, self.descriptor(view)?)?;
        if self.manual || topology.voters.sets().any(has_no_spare_voter) {
            topology.voters = VoterConfig::default();
            let predecessor = active_cluster(view)?;
            if let Some(enrolled) = topology.clusters.get_mut(predecessor) {
                enrolled.seeded = *predecessor == self.cluster;
            }
        }
        // This version supersedes any change of voters in the cut tail.
        topology.voters.version = (
            Term {
                epoch: self.epoch,
                turn: 0,
            },
            view.position.revision,
        );
        topology.seized = Some(view.position.revision);
        if let Some(failover) = topology.failover.take() {
            let why = format!("ended by the emergency promotion of {}", self.cluster);
            effects = effects.and(end_failover(view, &failover, OperationState::Failed, why)?);
        }
        Ok(effects
            .put(Record::Mesh(mesh.into()))
            .and(put_topology(view, topology))
            .and(disarm(view.mesh).unwrap_or_default())
            .event(Event::MeshSeized(timeline)))
    }
}

impl Seize {
    /// Returns the candidate's descriptor. A restored cluster inherits that of the active one.
    fn descriptor(&self, view: &View<'_>) -> Result<Cluster, Rejection> {
        let mut descriptor = match view.mesh.cluster(&self.cluster) {
            Some(own) => own.clone(),
            None => {
                let mut inherited = require_cluster(view, active_cluster(view)?)?.clone();
                inherited.id = self.cluster.clone();
                inherited.spec.replication_endpoints.clear();
                inherited
            }
        };
        // Without an active cluster maintenance cannot be ended, so the operator's override must pass.
        if descriptor.state == ClusterPhase::Maintenance && !self.manual {
            return Err(Rejection::ClusterTransition {
                cluster: descriptor.id,
                from: descriptor.state,
                to: ClusterPhase::Active,
            });
        }
        descriptor.ticket.clone_from(&view.origin.ticket);
        Ok(descriptor)
    }
}

/// Turns automatic failover off, so that no second one happens before an operator has reviewed the tail.
fn disarm(mesh: &MeshState) -> Option<Effects> {
    let mut config = Config::clone(mesh.config()?);
    let (name, _) = config.overrides.remove_entry(Config::AUTO_FAILOVER)?;
    config.rollback_of = None;
    let changed = Event::ConfigChanged { names: vec![name] };
    Some(Effects::default().put(Record::Config(config.into())).event(changed))
}

/// Returns true if the set has no majority without the old active cluster.
fn has_no_spare_voter(voters: &BTreeSet<Voter>) -> bool {
    voters.len() <= 2
}

impl Handler for Reclaim {
    fn action(&self) -> &'static str {
        "failover.reclaim"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some(topology_target())
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn new_timeline(&self) -> Option<TimelineId> {
        Some(self.timeline)
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (mut topology, cluster) = (clone_topology(view)?, active_cluster(view)?);
        check_new_epoch(view, cluster, self.from, self.epoch)?;
        let (mesh, timeline) = fork(view, cluster, self.timeline, self.epoch)?;
        topology.reclaimed.insert(self.timeline);
        // A voter may have seen the version of the abandoned promotion, and refuses candidates with an older one.
        topology.voters.version = (
            Term {
                epoch: self.epoch,
                turn: 0,
            },
            view.position.revision,
        );
        let mut effects = Effects::default().put(Record::Mesh(mesh.into()));
        // A hand-over must directly follow its freeze.
        if let Some(failover) = topology.failover.take_if(|_| view.mesh.is_frozen()) {
            let why = "interrupted by an abandoned emergency promotion".to_owned();
            effects = effects.and(end_failover(view, &failover, OperationState::Failed, why)?);
        }
        Ok(effects
            .and(put_topology(view, topology))
            .event(Event::EpochReclaimed(timeline)))
    }
}

/// Checks that the term is unchanged, and that the epoch is higher and belongs to the cluster.
fn check_new_epoch(view: &View<'_>, cluster: &ClusterId, from: Term, epoch: Epoch) -> Result<(), Rejection> {
    check_unchanged("the term", view.mesh.term(), from)?;
    if epoch <= from.epoch {
        return Err(Rejection::outdated(
            "the epoch",
            from.epoch,
            format!("one below {epoch}"),
        ));
    }
    let is_own = match view.mesh.enrolled(cluster) {
        Some(enrolled) => enrolled.slot == epoch.slot(),
        None => epoch.slot() >= FIRST_RESTORED_SLOT && view.mesh.is_slot_free(epoch.slot()),
    };
    if !is_own {
        return Err(Rejection::invalid(
            "epoch",
            format!("cluster `{cluster}` cannot pick epoch {epoch}"),
        ));
    }
    // A restored cluster may be the last copy of the mesh, and a promotion is its only way to serve.
    if view.mesh.enrolled(cluster).is_none() && view.mesh.feature_level() >= 4 {
        return Ok(());
    }
    check_quota(
        view,
        check::TIMELINES_BELOW_LIMIT,
        "timelines",
        view.mesh.timelines().len() as u64,
        TIMELINES_MAX,
    )
}
