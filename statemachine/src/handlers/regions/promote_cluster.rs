//! `clusters.promote`

use crate::{
    Effects, Handler, PromoteCluster, Rejection, Rule, View, check,
    handlers::require_cluster,
    record::{ClusterPhase, Kind},
};

impl Handler for PromoteCluster {
    fn action(&self) -> &'static str {
        "clusters.promote"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Cluster, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::CLUSTER_EXISTS,
            check::CLUSTER_STEP_ALLOWED,
            check::CLUSTER_FOLLOWS,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_cluster(view, &self.id)?;
        let from = before.state;
        let allowed = matches!(from, ClusterPhase::Active | ClusterPhase::Passive);
        view.check(check::CLUSTER_STEP_ALLOWED, from.as_str(), "passive", allowed, || {
            Rejection::ClusterTransition {
                cluster: self.id.clone(),
                from,
                to: ClusterPhase::Active,
            }
        })?;
        let active = from == ClusterPhase::Active;
        let readiness = if active { "ready" } else { "unknown" };
        view.check(check::CLUSTER_FOLLOWS, readiness, "ready", active, || {
            Rejection::ReplicationNotConfigured {
                cluster: self.id.clone(),
            }
        })?;
        Ok(Effects::unchanged())
    }
}
