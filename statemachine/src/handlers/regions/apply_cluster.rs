//! `clusters.apply`

use crate::{
    ApplyCluster, Effects, Event, Handler, Record, Rejection, Rule, View, check,
    handlers::check_quota,
    record::{Cluster, ClusterPhase, Kind, Meta},
};

impl Handler for ApplyCluster {
    fn action(&self) -> &'static str {
        "clusters.apply"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Cluster, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::FIELDS_VALID,
            check::ACTIVE_CLUSTER_LEFT,
            check::CLUSTER_STEP_ALLOWED,
            check::CLUSTERS_BELOW_LIMIT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        view.check_result(check::FIELDS_VALID, self.spec.check(view.mesh.feature_level()))?;
        let before = view.mesh.cluster(&self.id);
        let from = before.map_or(ClusterPhase::Passive, |before| before.state);
        let to = self.state.unwrap_or(from);
        let cluster = || self.id.clone();
        // Exactly one cluster is active at any time.
        let keeps_active = is_legal(from, to) || from != ClusterPhase::Active;
        let others = view.mesh.clusters_after(None);
        let others = others.filter(|other| other.id != self.id && other.state == ClusterPhase::Active);
        let last = || Rejection::LastActiveCluster { cluster: cluster() };
        view.check(
            check::ACTIVE_CLUSTER_LEFT,
            others.count() + usize::from(keeps_active),
            1,
            keeps_active,
            last,
        )?;
        let transition = || Rejection::ClusterTransition {
            cluster: cluster(),
            from,
            to,
        };
        view.check(
            check::CLUSTER_STEP_ALLOWED,
            from.as_str(),
            to.as_str(),
            is_legal(from, to),
            transition,
        )?;
        let (measured, limit) = (view.mesh.cluster_count(), view.mesh.settings().clusters_max);
        if before.is_none() {
            check_quota(view, check::CLUSTERS_BELOW_LIMIT, "clusters", measured, limit)?;
        }
        if before.is_some_and(|before| before.spec == self.spec && before.state == to) {
            return Ok(Effects::unchanged());
        }
        let after = Cluster {
            id: self.id.clone(),
            spec: self.spec.clone(),
            state: to,
            ticket: view.origin.ticket.clone(),
            meta: Meta::default(),
        };
        Ok(Effects::default()
            .put(Record::Cluster(after.into()))
            .event(Event::ClusterDescribed(self.id.clone())))
    }
}

/// Returns true if an operator may make this state transition by writing the descriptor.
fn is_legal(from: ClusterPhase, to: ClusterPhase) -> bool {
    match (from, to) {
        (ClusterPhase::Passive, ClusterPhase::Maintenance) | (ClusterPhase::Maintenance, ClusterPhase::Passive) => true,
        (ClusterPhase::Active | ClusterPhase::Passive | ClusterPhase::Draining | ClusterPhase::Maintenance, to) => {
            from == to
        }
    }
}
