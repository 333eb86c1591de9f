//! `clusters.demote`

use crate::{
    DemoteCluster, Effects, Handler, Rejection, Rule, View, check,
    handlers::require_cluster,
    record::{ClusterPhase, Kind},
};

impl Handler for DemoteCluster {
    fn action(&self) -> &'static str {
        "clusters.demote"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Cluster, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::CLUSTER_EXISTS,
            check::CLUSTER_STEP_ALLOWED,
            check::ACTIVE_CLUSTER_LEFT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_cluster(view, &self.id)?;
        let from = before.state;
        let allowed = matches!(from, ClusterPhase::Active | ClusterPhase::Passive);
        view.check(
            check::CLUSTER_STEP_ALLOWED,
            from.as_str(),
            "active or passive",
            allowed,
            || Rejection::ClusterTransition {
                cluster: self.id.clone(),
                from,
                to: ClusterPhase::Passive,
            },
        )?;
        // Exactly one cluster is active at any time.
        view.check(
            check::ACTIVE_CLUSTER_LEFT,
            u8::from(from != ClusterPhase::Active),
            1,
            from != ClusterPhase::Active,
            || Rejection::LastActiveCluster {
                cluster: self.id.clone(),
            },
        )?;
        Ok(Effects::unchanged())
    }
}
