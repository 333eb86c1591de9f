//! Raises a mesh that an older release has stored to the lowest feature level at which this release serves.
//!
//! The conditions are those of `mesh upgrade finalize`: every member and every other cluster supports the level. The
//! loop goes no higher, so the previous release can still run on the result.

use std::time::Duration;

use raft::{Error, LevelWait, View};
use statemachine::{FEATURE_LEVEL_MIN, FinalizeUpgrade};
use tokio::time::Instant;

use crate::{
    controller::{Controller, Node, PassOutcome},
    ports::ClusterLevels,
};

/// Interval between checks during the wait. Leadership and other clusters' reports change no replicated state.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A shorter wait is an ordinary start, and is not logged.
const LOG_AFTER: Duration = Duration::from_secs(3);

/// Runs on every node. Each logs what it waits for, and the active cluster's leader raises the level.
pub(crate) struct MinimumLevel {
    cluster_levels: ClusterLevels,
    waiting_since: Option<Instant>,
    logged: Option<LevelWait>,
}

impl MinimumLevel {
    pub fn new(cluster_levels: ClusterLevels) -> Self {
        Self {
            cluster_levels,
            waiting_since: None,
            logged: None,
        }
    }

    /// Logs the reason for a long wait, and again whenever that reason changes.
    fn log_wait(&mut self, node: &Node, view: &View) {
        if self.waiting_since.get_or_insert_with(Instant::now).elapsed() < LOG_AFTER {
            return;
        }

        let wait = node.handle.level_wait(view, &(self.cluster_levels)());
        if self.logged.as_ref() != Some(&wait) {
            tracing::warn!(hint = %wait.cure, "this node cannot serve requests: {}", wait.cause);
            self.logged = Some(wait);
        }
    }

    async fn raise_if_supported(&self, node: &Node) -> Result<(), Error> {
        // A new leader may not yet have applied the report of a member that went back to an older release.
        let view = node.handle.confirm_leadership(node.deadline()).await?;
        let support = node.handle.level_support(&view, &(self.cluster_levels)());
        if !view.is_below_minimum_level() || support.possible() < FEATURE_LEVEL_MIN {
            return Ok(());
        }

        let raise = FinalizeUpgrade {
            mesh: node.handle.identity().mesh.clone(),
            to: FEATURE_LEVEL_MIN,
        };
        if node.propose_all(self.name(), vec![raise.into()]).await? > 0 {
            let from = view.state().mesh.feature_level();
            tracing::info!(from, to = FEATURE_LEVEL_MIN, "the mesh's feature level is raised");
        }
        Ok(())
    }
}

impl Controller for MinimumLevel {
    fn name(&self) -> &'static str {
        "upgrade"
    }

    fn period(&self) -> Duration {
        Duration::from_secs(3600)
    }

    fn runs_below_minimum_level(&self) -> bool {
        true
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let view = node.handle.view();
        if !view.is_below_minimum_level() {
            (self.waiting_since, self.logged) = (None, None);
            return Ok(PassOutcome::Idle);
        }

        self.log_wait(node, &view);
        if node.handle.may_serve() {
            self.raise_if_supported(node).await?;
        }
        Ok(PassOutcome::Again(CHECK_INTERVAL))
    }
}
