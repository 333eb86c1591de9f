//! Implements the API server's replication port.

use std::sync::Arc;
use std::time::Duration;

use api_server::ports::{Assessment, FailoverTarget, LinkSender, Replication, Reply, TakeOver};
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use proto::link::Envelope;
use proto::v1;
use raft::env::Clock;
use replication::failover;
use statemachine::{ClusterId, MeshId, Rejection};
use tokio::time::Instant;

use crate::running::link::Attestation;

/// Passes the server's calls to `replication`, and checks attestation on incoming links.
pub struct Port {
    pub handle: replication::Handle,
    pub mesh: MeshId,
    pub clock: Arc<dyn Clock>,
    pub attestation: Attestation,
    pub follow: Vec<String>,
}

impl Replication for Port {
    fn exchange(
        &self,
        from: LinkSender,
        request: Envelope,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Envelope, String>> {
        async move {
            let sender = raft::Identity {
                mesh: self.mesh.clone(),
                cluster: from.cluster,
                node: from.node,
            };
            let handle = |payload| self.handle.exchange(&sender, payload, deadline);
            let now_s = self.clock.wall_ms() / 1000;
            self.attestation.serve(&from.identity, request, now_s, handle).await
        }
        .boxed()
    }

    fn status(&self, deadline: Instant) -> BoxFuture<'_, v1::ReplicationStatus> {
        self.handle.status(deadline).boxed()
    }

    fn local_status(&self) -> v1::ReplicationStatus {
        self.handle.local_status()
    }

    fn staleness(&self) -> Option<Duration> {
        self.handle.staleness()
    }

    fn follows(&self) -> Vec<String> {
        self.follow.clone()
    }

    fn feature_levels(&self) -> Vec<(ClusterId, u32)> {
        self.handle.feature_levels()
    }

    fn preflight(
        &self,
        target: FailoverTarget,
        credential: Option<Vec<u8>>,
        deadline: Instant,
    ) -> Reply<'_, Assessment> {
        let target = match target {
            FailoverTarget::Named(cluster) => Some(cluster),
            FailoverTarget::Preferred => None,
        };
        self.handle
            .preflight(target, credential, deadline)
            .map_ok(assessment)
            .boxed()
    }

    fn take_over(&self, request: TakeOver, deadline: Instant) -> Reply<'_, Assessment> {
        let TakeOver {
            origin,
            allow_data_loss,
            manual,
            dry_run,
        } = request;
        let request = failover::TakeOver {
            origin,
            allow_data_loss,
            manual,
            dry_run,
        };
        self.handle.take_over(request, deadline).map_ok(assessment).boxed()
    }

    fn reseed(&self, deadline: Instant) -> Reply<'_, ()> {
        self.handle.reseed(deadline).boxed()
    }

    fn tail(&self, request: v1::ListTailRequest, deadline: Instant) -> Reply<'_, v1::ListTailResponse> {
        self.handle.tail(request, deadline).boxed()
    }

    fn hand_over(&self, _: Instant) -> Reply<'_, Option<v1::HandOver>> {
        async { self.handle.hand_over().map(Ok) }.boxed()
    }

    fn deliver(&self, signed: Vec<u8>, deadline: Instant) -> Reply<'_, ()> {
        async move { self.handle.deliver(&signed, deadline).await }.boxed()
    }
}

fn assessment(result: Result<failover::Assessment, Rejection>) -> Result<Assessment, Rejection> {
    result.map(|failover::Assessment { to, preview, refusal }| Assessment { to, preview, refusal })
}
