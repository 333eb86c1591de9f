//! Connects the leader's rebalancer to the API and to the metrics.

pub mod metrics;

use api_server::ports;
use controllers::RebalancerHandle;
use futures::future::BoxFuture;
use statemachine::load::{HeatMap, Snapshots};
use statemachine::rebalance::control::Explanation;
use statemachine::record::PlanBody;
use statemachine::{NamespaceId, PeerId, Rejection};
use tokio::time::Instant;

/// The API's port to the rebalancer.
pub struct RebalancerPort(pub RebalancerHandle);

impl ports::Rebalancer for RebalancerPort {
    fn draft(
        &self,
        namespace: Option<NamespaceId>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Result<PlanBody, Rejection>, raft::Error>> {
        Box::pin(self.0.draft(namespace, deadline))
    }

    fn explain(&self, peer: Option<PeerId>, deadline: Instant) -> BoxFuture<'_, Result<Explanation, raft::Error>> {
        Box::pin(self.0.explain(peer, deadline))
    }

    fn loads(&self) -> Snapshots {
        self.0.tracker().latest()
    }

    fn heat(&self, namespace: &NamespaceId) -> HeatMap {
        self.0.heat(namespace)
    }

    fn scorer_names(&self) -> Vec<String> {
        self.0.tracker().scorers().names().map(str::to_owned).collect()
    }
}
