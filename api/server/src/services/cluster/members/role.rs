//! The role that an operator chooses for a new node: read-only, or a learner that may be promoted.

use raft::Status;
use statemachine::{ApplyOutcome, NodeId, Stamp, cluster};

use crate::{
    Error,
    error::node_removed_error,
    services::{Api, ServiceRequest, cluster::changes::Change},
};

impl Api {
    /// Checks that a node may get the requested role. A learner may become read-only, but no node goes back.
    pub(super) fn check_role(&self, node: NodeId, read_only: bool, status: &Status) -> Result<(), Error> {
        if !read_only {
            return Ok(self.core.handle.check_may_vote(node)?);
        }
        if status.members.iter().any(|member| member.node == node && member.voter) {
            let detail = format!("cannot make node {node} read-only: it is a voter");
            return Err(
                Error::rule("member_exists", detail, ("a voter", "a learner or a new node"))
                    .hint("add a read-only node with a new id, and remove the voter if it is not needed"),
            );
        }
        Ok(())
    }

    /// Commits the read-only role. Call it before the node can become a member.
    pub(super) async fn mark_read_only<T>(
        &self,
        rpc: &ServiceRequest<T>,
        change: &Change,
        node: NodeId,
    ) -> Result<(), Error> {
        let command = cluster::Command::MarkReadOnly {
            stamp: Stamp::default(),
            node,
            actor: rpc.call.principal.subject.clone(),
            reason: change.reason_with_ticket(),
        };
        let committed = self.core.handle.propose_cluster(command, rpc.call.deadline).await?;
        let error = match committed.outcome {
            ApplyOutcome::Cluster(cluster::Outcome::Applied | cluster::Outcome::Unchanged) => return Ok(()),
            ApplyOutcome::Cluster(cluster::Outcome::NodeRemoved) => node_removed_error(node),
            ApplyOutcome::Refused(rejection) => rejection.into(),
            other => Error::internal(format!("unexpected result for a node's role: {other:?}")),
        };
        Err(self.audit_rejection(rpc, change, error))
    }
}

/// Shows the role to approvers. The terms of other nodes stay those that earlier releases compare.
pub(super) fn with_role(change: Change, read_only: bool) -> Change {
    match read_only {
        true => change.with("readOnly", true),
        false => change,
    }
}
