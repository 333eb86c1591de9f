//! `replication.enroll` and `replication.progress`

use super::{LEVEL, active_cluster, clone_topology, put_topology, topology_or_new, topology_target};
use crate::{
    ClusterId, Effects, EnrollCluster, Event, Handler, RecordProgress, Rejection, View,
    base::term::FIRST_RESTORED_SLOT,
    check,
    handlers::{check_quota, require_cluster},
    model::rejection::check_range,
    record::{EnrolledCluster, HistoryHold, Kind, Topology, Voter, check_endpoint},
};

impl EnrollCluster {
    /// Maximum number of API endpoints per cluster.
    pub const ENDPOINTS_MAX: usize = 32;
}

impl Handler for EnrollCluster {
    fn action(&self) -> &'static str {
        "replication.enroll"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Cluster, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        require_cluster(view, &self.id)?;
        let mut topology = topology_or_new(view)?;
        let mut effects = Effects::default();
        if !topology.clusters.contains_key(&self.id) {
            let slot = assign_slot(view, &mut topology)?;
            topology.clusters.insert(
                self.id.clone(),
                EnrolledCluster {
                    slot,
                    ..EnrolledCluster::default()
                },
            );
            effects = effects.event(Event::ClusterEnrolled(self.id.clone()));
        }
        for (id, endpoints) in [
            (active_cluster(view)?, &self.active_endpoints),
            (&self.id, &self.api_endpoints),
        ] {
            check_range("apiEndpoints", endpoints.len() as u64, 0..=Self::ENDPOINTS_MAX as u64)?;
            for endpoint in endpoints {
                let address = endpoint.strip_prefix("https://").unwrap_or(endpoint);
                check_endpoint("apiEndpoints", address, view.mesh.feature_level())?;
            }
            if let Some(enrolled) = topology.clusters.get_mut(id).filter(|_| !endpoints.is_empty()) {
                enrolled.api_endpoints.clone_from(endpoints);
            }
        }
        Ok(effects.and(put_topology(view, topology)))
    }
}

/// Returns a slot that was never used. If the topology is full, clusters in maintenance that do not vote leave it.
fn assign_slot(view: &View<'_>, topology: &mut Topology) -> Result<u16, Rejection> {
    let slots = topology.clusters.values().map(|enrolled| enrolled.slot);
    let slot = slots
        .filter(|slot| *slot < FIRST_RESTORED_SLOT)
        .max()
        .unwrap_or_default()
        + 1;
    if topology.clusters.len() >= Topology::CLUSTERS_MAX {
        let votes = |id: &ClusterId| {
            topology
                .voters
                .sets()
                .any(|set| set.contains(&Voter::Cluster(id.clone())))
        };
        topology
            .clusters
            .retain(|id, _| !view.mesh.is_in_maintenance(id) || votes(id));
    }
    let (rule, count) = (check::CLUSTERS_BELOW_LIMIT, topology.clusters.len() as u64);
    check_quota(view, rule, "replicating clusters", count, Topology::CLUSTERS_MAX as u64)?;
    check_quota(view, rule, "epoch slots", slot.into(), FIRST_RESTORED_SLOT.into())?;
    Ok(slot)
}

impl Handler for RecordProgress {
    fn action(&self) -> &'static str {
        "replication.progress"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some(topology_target())
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if *active_cluster(view)? == self.id {
            return Err(Rejection::outdated("the cluster's role", "active", "passive"));
        }
        check_range("hold", self.hold.unwrap_or_default().0, 0..=view.position.revision.0)?;
        let mut topology = clone_topology(view)?;
        let Some(enrolled) = topology.clusters.get_mut(&self.id) else {
            return Err(Rejection::ReplicationNotConfigured {
                cluster: self.id.clone(),
            });
        };
        let mesh_ms = view.stamp.mesh_time_ms;
        enrolled.seeded = self.seeded;
        enrolled.hold = self.hold.map(|revision| HistoryHold { revision, mesh_ms });
        Ok(put_topology(view, topology))
    }
}
