//! Completes abandoned voter changes.
//!
//! A change commits the joint configuration, then the new voters alone. The caller may time out after the first step,
//! or the leader may die between the steps. Without this task, the cluster would need majorities of both sets until the
//! next membership change.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, ServerState};
use tokio::time::{sleep, timeout};

use crate::consensus::raft::Raft;
use crate::types::LogId;

/// A joint configuration counts as abandoned after this long. Normally the second step follows immediately.
const ABANDONED_AFTER: Duration = Duration::from_secs(2);

/// Timeout for committing the second step.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until the task is aborted. Acts only on the leader.
pub(crate) async fn run(raft: Raft) {
    let mut previous = None;
    loop {
        sleep(ABANDONED_AFTER).await;
        let current = committed_joint_config(&raft);
        if current.is_none() || current != previous {
            previous = current;
            continue;
        }
        // An empty change performs only the second step. A former voter stays as a learner: to remove it, the caller
        // must repeat the request.
        let step = ChangeMembers::AddVoterIds(std::collections::BTreeSet::new());
        match timeout(COMMIT_TIMEOUT, raft.change_membership(step, true)).await {
            Ok(Ok(_)) => tracing::info!("completed an abandoned voter change"),
            Ok(Err(error)) => tracing::info!(%error, "cannot complete an abandoned voter change"),
            Err(_) => tracing::info!("timed out completing an abandoned voter change"),
        }
    }
}

/// Returns the log id of the joint configuration if it is committed and this node is the leader.
fn committed_joint_config(raft: &Raft) -> Option<LogId> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let effective = &metrics.membership_config;
    let committed = effective.log_id() == metrics.committed_membership_config.log_id();
    let joint = effective.membership().get_joint_config().len() > 1;
    let leads = metrics.state == ServerState::Leader;
    (leads && joint && committed).then(|| *effective.log_id()).flatten()
}
