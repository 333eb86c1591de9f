//! Runs a membership change, and reports its true state if it fails.
//!
//! A voter change commits two entries: the joint configuration, then the new voters alone. openraft returns the same
//! errors for both, although a failure of the second leaves the first in force.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::Precondition;
use statemachine::NodeId;
use tokio::time::{Instant, timeout_at};

use crate::error::{Error, format_ids};
use crate::handle::Handle;
use crate::types::{Endpoint, Membership, Payload, TypeConfig};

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
        let steps = async {
            if let Some((joint, after)) = self.joint_configuration(&from, &to) {
                self.node.raft.append_membership(joint, Payload::Blank, [after]).await?;
            }
            self.node.raft.change_membership(change, retain).await
        };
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

    /// Returns the first step of a voter change, and the condition that no other change comes before it. `None` if the
    /// voters stay, or if openraft is to refuse the change.
    ///
    /// openraft would change a single voter in one step. Status could then not show a change that is not committed.
    fn joint_configuration(
        &self,
        from: &BTreeSet<u64>,
        to: &BTreeSet<u64>,
    ) -> Option<(Membership, Precondition<TypeConfig>)> {
        let current = self.node.raft.metrics().borrow_watched().membership_config.clone();
        let nodes = current.nodes().map(|(id, endpoint)| (*id, endpoint.clone()));
        let joint = Membership::new(vec![from.clone(), to.clone()], BTreeMap::from_iter(nodes));
        let after = Precondition::LastMembershipLogId {
            last_membership_log_id: *current.log_id(),
        };
        Some((joint.ok().filter(|_| from != to)?, after))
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
