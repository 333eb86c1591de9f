//! `clusters.promote`

use serde::{Deserialize, Serialize};

use super::require_cluster;
use crate::{
    ClusterId, Effects, Handler, Rejection, Rule, View, check,
    record::{ClusterPhase, Kind},
};

/// Makes a passive cluster active. Rejected unless the cluster is known to replicate from the active one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromoteCluster {
    /// The cluster.
    pub id: ClusterId,
}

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
