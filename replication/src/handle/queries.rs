//! Status, staleness, tails and reseeding, for the API and the metrics.

use std::time::Duration;

use prost::Message;
use proto::v1;
use raft::Error;
use statemachine::{Rejection, Role};
use tokio::time::Instant;

use super::Handle;
use crate::status;
use crate::stream::Counters;
use crate::wire::{Request, Response, stream};

/// The time for which a node waits for its leader's status.
const LEADER_TIMEOUT: Duration = Duration::from_millis(700);

impl Handle {
    /// Returns roles and lag as this cluster's leader sees them, or as this node does if no leader responds.
    pub async fn status(&self, deadline: Instant) -> v1::ReplicationStatus {
        if !self.ctx.raft.status().is_leader() {
            let now = Instant::now();
            let deadline = now + LEADER_TIMEOUT.min(deadline.saturating_duration_since(now) / 2);
            let response = self
                .ctx
                .call(
                    self.ctx.cluster_id(),
                    Request::Stream(stream::Request::Status),
                    deadline,
                )
                .await;
            if let Ok(Response::Stream(stream::Response::Status(bytes))) = response
                && let Ok(status) = Message::decode(bytes)
            {
                return status;
            }
        }
        self.local_status()
    }

    /// Returns roles and lag as this node sees them. Only a leader has contact with other clusters.
    pub fn local_status(&self) -> v1::ReplicationStatus {
        status::build(
            &self.ctx,
            &self.stream,
            self.failover.status(),
            self.failover.automatic_status(),
        )
    }

    /// Returns the time since this node was last known to have every write of the active cluster.
    pub fn staleness(&self) -> Option<Duration> {
        self.stream.staleness()
    }

    /// Returns the stream's totals.
    pub fn counters(&self) -> &Counters {
        &self.stream.counters
    }

    /// Starts to seed this cluster again. The request is lost if the leader changes before the seeding ends.
    ///
    /// # Errors
    /// This node does not lead. The inner error: this cluster is the active one.
    pub async fn reseed(&self, deadline: Instant) -> Result<Result<(), Rejection>, Error> {
        if self.ctx.raft.confirm_leadership(deadline).await?.state().role() == Role::Active {
            return Ok(Err(Rejection::ClusterNotReady {
                cluster: self.ctx.cluster_id().clone(),
                rule: "a cluster that is seeded is not active".into(),
                measured: "active".to_owned(),
                limit: "passive or fenced".to_owned(),
                next: "`mesh replication status` shows the passive clusters".to_owned(),
            }));
        }
        self.stream.request_seed();
        Ok(Ok(()))
    }

    /// Returns `items`, `next_cursor` and `unreachable` of one page of all clusters' tails.
    ///
    /// # Errors
    /// This node's state is corrupt. The inner error: the cursor or a filter is invalid.
    pub async fn tail(
        &self,
        request: v1::ListTailRequest,
        deadline: Instant,
    ) -> Result<Result<v1::ListTailResponse, Rejection>, Error> {
        match self.ctx.raft.corruption() {
            Some(why) => Err(Error::unavailable(why)),
            None => Ok(self.tails.list(&request, deadline).await),
        }
    }
}
