//! The part of the handle that serves a mesh of several clusters: batches, and the right to serve.

use statemachine::{Batch, Rejection};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::consensus::mesh_lease::{MeshLease, ServingPeriod};
use crate::error::Error;
use crate::handle::{Committed, Consistency, Handle};
use crate::state::view::View;

impl Handle {
    /// Commits several replicated units or commands as one log entry. The leader stamps the commands.
    ///
    /// A batch above [`Handle::lowest_level`] is refused without being logged.
    ///
    /// # Errors
    /// As [`Handle::propose`].
    pub async fn propose_batch(&self, batch: Batch, deadline: Instant) -> Result<Committed, Error> {
        self.check_running()?;
        self.node.proposer.propose_batch(batch, deadline).await
    }

    /// Returns the highest feature level that this node and all nodes that have reported theirs support.
    pub fn lowest_level(&self) -> u32 {
        self.node.proposer.lowest_level()
    }

    /// Returns this node's right to serve the mesh.
    pub fn mesh_lease(&self) -> &MeshLease {
        &self.node.proposer.lease
    }

    /// Returns true if this node leads the active cluster and may serve the mesh at this instant.
    pub fn may_serve(&self) -> bool {
        self.mesh_lease().serving().is_some()
    }

    /// Watches [`Handle::may_serve`], with a short delay. The value also changes with either term.
    pub fn watch_serving(&self) -> watch::Receiver<Option<ServingPeriod>> {
        self.mesh_lease().watch_serving()
    }

    /// Watches [`View::seeded_at`]. After a change the revision may be lower, and known revisions may hold other units.
    pub fn watch_reseeded(&self) -> watch::Receiver<u64> {
        self.node.publisher.watch_seeded_at()
    }

    /// Reads a state that contains every write acknowledged by any cluster, on leader and follower alike.
    ///
    /// Returns `NotActive` if the leader may not serve the mesh. Without a topology this is a linearizable [`Handle::read`].
    ///
    /// # Errors
    /// As [`Handle::read`].
    pub async fn read_active(&self, deadline: Instant) -> Result<Result<View, Rejection>, Error> {
        self.check_running()?;
        // Without a topology, no other cluster can be active, so the leader has nothing to check.
        if self.view().state().mesh.topology().is_none() {
            let view = self.read(Consistency::Linearizable, deadline).await?;
            if view.state().mesh.topology().is_none() {
                return Ok(Ok(view));
            }
        }
        match self
            .retry_across_elections(deadline, || self.node.reads.active_index(deadline))
            .await?
        {
            Ok(index) => self
                .wait_applied(index, deadline, false)
                .await
                .map(|()| Ok(self.view())),
            Err(rejection) => Ok(Err(rejection)),
        }
    }

    /// Runs [`Handle::confirm_leadership`], then checks that this node may serve the mesh.
    ///
    /// # Errors
    /// As [`Handle::confirm_leadership`].
    pub async fn confirm_active(&self, deadline: Instant) -> Result<Result<View, Rejection>, Error> {
        let view = self.confirm_leadership(deadline).await?;
        if view.state().mesh.topology().is_none() {
            return Ok(Ok(view));
        }
        Ok(self.mesh_lease().admit(deadline).await?.map(|_| self.view()))
    }

    /// Runs work that may block, such as a long read of history. A simulation runs it inline.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the work panicked or the runtime is shutting down.
    pub async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let outcome = self.node.config.threads.run(work).await;
        outcome.map_err(|error| Error::unavailable(error.to_string()))
    }
}
