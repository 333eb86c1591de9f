//! The rebalancer's port for tests: the real planner on the heartbeats that a node has received, without a controller.

use std::sync::Arc;

use futures::future::BoxFuture;
use meshkit_api_server::ports::{Presence as _, Rebalancer};
use raft::Handle;
use statemachine::{
    NamespaceId, PeerId, Rejection,
    load::{Estimator, Heat, HeatMap, Scorers, Snapshots},
    presence::Reports,
    rebalance::control::{self, Control, Explanation, Observation},
    record::PlanBody,
};
use tokio::time::Instant;

use crate::world::TestPresence;

/// A third party's scorer that every test node claims to have.
pub const EXTRA_SCORER: &str = "disk";

pub struct Planner {
    pub handle: Handle,
    pub presence: Arc<TestPresence>,
}

impl Planner {
    fn observe<T>(&self, work: impl FnOnce(&Observation<'_>, &Snapshots) -> T) -> T {
        let view = self.handle.view();
        let mesh = &view.state().mesh;
        let peers: Vec<PeerId> = mesh.peers_after(None).map(|peer| peer.id.clone()).collect();
        let heard = self.presence.heard(&peers).into_iter().zip(peers);
        let reports: Reports = heard
            .filter_map(|(heard, peer)| Some((peer, Arc::new(heard?))))
            .collect();
        let (scorers, now) = (Scorers::default(), mesh.stamp());
        let loads = Estimator::default().observe(mesh, &reports, &scorers, now.mesh_time_ms);
        let seen = Observation {
            mesh,
            reports: &reports,
            recent: &loads.recent,
            smoothed: &loads.smoothed,
            scorers: &scorers,
            backoff: &Default::default(),
            now,
        };
        work(&seen, &loads)
    }
}

impl Rebalancer for Planner {
    fn draft(
        &self,
        namespace: Option<NamespaceId>,
        _: Instant,
    ) -> BoxFuture<'_, Result<Result<PlanBody, Rejection>, raft::Error>> {
        Box::pin(async { Ok(self.observe(|seen, _| control::draft(seen, namespace))) })
    }

    fn explain(&self, peer: Option<PeerId>, _: Instant) -> BoxFuture<'_, Result<Explanation, raft::Error>> {
        Box::pin(async move { Ok(self.observe(|seen, _| Control::resume(seen).explain(seen, peer.as_ref()))) })
    }

    fn loads(&self) -> Snapshots {
        self.observe(|_, loads| loads.clone())
    }

    fn heat(&self, namespace: &NamespaceId) -> HeatMap {
        self.observe(|seen, _| {
            let (mut heat, mut now) = (Heat::default(), seen.now);
            // Mesh time starts near 0, and the first sample is taken after a few seconds.
            now.mesh_time_ms += 60_000;
            heat.observe(seen.mesh, seen.recent, seen.reports, now);
            heat.map(namespace)
        })
    }

    fn scorer_names(&self) -> Vec<String> {
        Scorers::default()
            .names()
            .chain([EXTRA_SCORER])
            .map(str::to_owned)
            .collect()
    }
}
