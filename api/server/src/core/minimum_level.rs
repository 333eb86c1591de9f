//! Refuses requests while the mesh's feature level is below the lowest at which this release serves.
//!
//! The leader raises the level by itself, so this usually lasts for a moment after a start on older data. Every service
//! but those of [`UNBLOCKING`] may rely on all features of [`FEATURE_LEVEL_MIN`].

use proto::{codes::Code, methods::Method};
use raft::LevelWait;
use statemachine::FEATURE_LEVEL_MIN;

use super::Core;
use crate::Error;

/// The actions that an operator needs if the leader cannot raise the level. They must work at every level.
const UNBLOCKING: &[&str] = &[
    // These show what the raise waits for.
    "replication.status",
    "upgrade.status",
    // A leader of the previous release raises the level only on request.
    "upgrade.finalize",
    // A lost node or region never reports that it supports the level.
    "clusters.apply",
    "clusters.get",
    "members.remove",
    // Only an active cluster raises the level, and a restored or recovered one may be fenced.
    "clusters.promote",
    // Each of these changes may need a second person.
    "approvals.approve",
    "approvals.get",
];

impl Core {
    /// Refuses a call while the feature level is too low, unless the call helps to raise it.
    ///
    /// # Errors
    /// `unavailable`; the client should use another node, or wait.
    pub(crate) fn check_minimum_level(&self, method: &Method) -> Result<(), Error> {
        let view = self.handle.view();
        if !view.is_below_minimum_level() || UNBLOCKING.contains(&method.action.as_str()) {
            return Ok(());
        }

        let LevelWait { cause, cure } = self.handle.level_wait(&view, &self.replication.feature_levels());
        let detail = format!("node {} cannot serve requests: {cause}", self.handle.node());
        Err(Error::new(Code::Unavailable, detail)
            .hint(cure)
            .with(|problem| (problem.retry_after_ms, problem.unchanged) = (200, true)))
    }

    /// Returns the reason for `/readyz` if the feature level is too low. The text is public, so it names no node or cluster.
    pub(super) fn below_minimum_level_reason(&self) -> Option<String> {
        let is_below = self.handle.view().is_below_minimum_level();
        is_below.then(|| format!("the mesh is below feature level {FEATURE_LEVEL_MIN}; the node's log says why"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unblocking_actions_exist() {
        for action in UNBLOCKING {
            assert!(proto::methods::by_action(action).is_some(), "{action}");
        }
    }
}
