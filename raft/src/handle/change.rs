//! Runs a membership change, and reports its true state if it fails.
//!
//! A voter change commits two entries: the joint configuration, then the new voters alone. openraft returns the same
//! errors for both, although a failure of the second leaves the first in force.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use statemachine::NodeId;
use tokio::time::{Instant, timeout_at};

use crate::error::{Error, format_ids};
use crate::handle::Handle;
use crate::types::Endpoint;

/// The part of a request's time that is kept for reporting an unfinished change.
const REPORT_TIME: Duration = Duration::from_millis(250);

impl Handle {
    /// Changes the membership. With `retain`, former voters stay as learners.
    pub(super) async fn run_change(
        &self,
        change: ChangeMembers<u64, Endpoint>,
        retain: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        let from = self.voters();
        let to = match &change {
            ChangeMembers::AddVoterIds(added) => &from | added,
            ChangeMembers::RemoveVoters(removed) => &from - removed,
            ChangeMembers::ReplaceAllVoters(voters) => voters.clone(),
            _ => from.clone(),
        };
        for added in to.difference(&from) {
            self.check_may_vote(NodeId(*added))?;
        }
        let steps = self.node.raft.change_membership(change, retain);
        let error = match timeout_at(step_deadline(deadline), steps).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => self.node.proposer.convert_with_leader(error),
            Err(_) => Error::DeadlineExceeded { maybe_applied: true },
        };
        if from == to || self.voters() != to {
            return Err(error);
        }
        let state = format!(
            "the change of the voters from {} to {} has started but is not confirmed",
            format_ids(&from),
            format_ids(&to)
        );
        let remedy = "Until it ends, writes may need a majority of both sets. Start the voters that are down, then repeat \
                    the request. `mesh members list --consistency local` shows the change";
        Err(unfinished_error(error, &state, remedy))
    }

    /// Returns the voters, or during a change the new voters.
    pub(super) fn voters(&self) -> BTreeSet<u64> {
        let metrics = self.node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config();
        sets.last().cloned().unwrap_or_default()
    }
}

/// Returns the deadline of one step, which leaves time to respond to the client.
pub(super) fn step_deadline(deadline: Instant) -> Instant {
    deadline.checked_sub(REPORT_TIME).unwrap_or(deadline)
}

/// Converts the error of a later step, which by itself would claim that nothing was changed.
pub(super) fn unfinished_error(error: Error, state: &str, remedy: &str) -> Error {
    if let Error::Fatal(_) = error {
        return error;
    }
    Error::Unavailable {
        reason: format!("{state} ({error}). {remedy}"),
        maybe_applied: true,
    }
}
