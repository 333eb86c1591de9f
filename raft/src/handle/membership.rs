//! Membership changes and leadership transfer.

use std::collections::{BTreeMap, BTreeSet};

use openraft::ChangeMembers;
use statemachine::{NodeId, Stamp, cluster};
use tokio::time::{Instant, timeout_at};

use crate::consensus::raft::current_leader;
use crate::error::{Error, Leader, MembershipRefusal};
use crate::handle::Handle;
use crate::handle::change::{step_deadline, unfinished_error};
use crate::handle::quorum_check::Change;
use crate::net::join::{self, JoinError, JoinRequest};
use crate::server::join::check_new;
use crate::types::Endpoint;

/// A requested membership or leadership change.
#[derive(Clone, Debug)]
pub enum MemberChange {
    /// Adds a learner.
    Add(NodeId, Endpoint),
    /// Promotes a learner to voter.
    Promote(NodeId),
    /// Removes a node permanently.
    Remove {
        /// The node.
        node: NodeId,
        /// See [`Handle::remove_node`].
        force: bool,
    },
    /// Transfers leadership to this node, or to the most caught-up voter.
    Transfer(Option<NodeId>),
}

impl Handle {
    /// Validates a change without making it. Leader only.
    ///
    /// # Errors
    /// The error that the real change would return.
    pub async fn check_change(&self, change: MemberChange, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        self.check_is_leader()?;
        match change {
            MemberChange::Add(node, endpoint) => {
                check_new(&self.node.raft, &self.node.publisher, node, &endpoint).map(|_| ())
            }
            MemberChange::Promote(node) => self.check_quorum_after(Change::Add(node), deadline).await,
            MemberChange::Remove { node, force } => self.check_removal(node, force, deadline).await.map(|_| ()),
            MemberChange::Transfer(to) => self.choose_successor(to, deadline).await.map(|_| ()),
        }
    }

    fn check_is_leader(&self) -> Result<(), Error> {
        let status = self.status();
        if status.is_leader() {
            return Ok(());
        }
        Err(Error::NotLeader { leader: status.leader })
    }

    /// Checks that a node is a voter, or may become one later. It need not be a member yet.
    ///
    /// # Errors
    /// [`Error::Membership`] if the node is read-only.
    pub fn check_may_vote(&self, node: NodeId) -> Result<(), Error> {
        if self.view().state().cluster.is_read_only(node) && !self.voters().contains(&node.0) {
            let reason = format!("cannot let node {node} vote or lead: it is a read-only node");
            let measure = ("a read-only node", "a node that may vote");
            return Err(Error::membership(MembershipRefusal::ReadOnly, reason, measure));
        }
        Ok(())
    }

    /// Adds a learner. Leader only, and idempotent. Returns once the change is committed, without waiting for the node
    /// to catch up. [`crate::Status`] shows its lag.
    ///
    /// # Errors
    /// [`Error::Membership`] if the node was permanently removed, or another member has its id.
    pub async fn add_learner(&self, node: NodeId, endpoint: Endpoint, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        self.check_is_leader()?;
        if !check_new(&self.node.raft, &self.node.publisher, node, &endpoint)? {
            return Ok(());
        }
        let change = ChangeMembers::AddNodes(BTreeMap::from([(node.0, endpoint)]));
        self.run_change(change, true, deadline).await
    }

    /// Joins a cluster with a join token, trying one member after another until the leader responds. Safe to repeat,
    /// also after a crash. Returns once this node is a member, without waiting for it to catch up.
    ///
    /// # Errors
    /// The cluster rejected the request, or no leader responded in time.
    pub async fn join(&self, request: &JoinRequest, deadline: Instant) -> Result<(), JoinError> {
        join::join_cluster(
            &self.node.pool,
            &self.node.pins,
            request,
            deadline,
            self.node.fatal.wait(),
        )
        .await
    }

    /// Promotes a member to voter. Leader only. Does nothing if it is already a voter.
    ///
    /// # Errors
    /// [`Error::Membership`] if it is not a member or is read-only, or too few voters respond to commit the change.
    pub async fn add_voter(&self, node: NodeId, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        self.check_quorum_after(Change::Add(node), deadline).await?;
        let change = ChangeMembers::AddVoterIds(BTreeSet::from([node.0]));
        self.run_change(change, true, deadline).await
    }

    /// Makes exactly these members the voters; others that vote now become learners. Leader only.
    ///
    /// # Errors
    /// [`Error::Membership`]: one of them is not a member or is read-only, or the set is empty.
    pub async fn change_membership(&self, voters: BTreeSet<NodeId>, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        let voters: BTreeSet<u64> = voters.into_iter().map(|n| n.0).collect();
        self.run_change(ChangeMembers::ReplaceAllVoters(voters), true, deadline)
            .await
    }

    /// Removes a node permanently: first from the membership, then adds it to the replicated list of removed nodes,
    /// whose connections are refused. Leader only, and idempotent. A leader asked to remove itself transfers leadership
    /// and returns [`Error::NotLeader`].
    ///
    /// `force` allows the removal even if another voter is down and the quorum would then need every responding voter.
    /// A change that could not be committed is still rejected.
    ///
    /// # Errors
    /// [`Error::Membership`] if it is not a member, is the last voter, or too few voters respond. Nothing was changed
    /// then. [`Error::Unavailable`] with `maybe_applied` if a later step failed. Its reason gives the state and the
    /// remedy.
    pub async fn remove_node(
        &self,
        node: NodeId,
        actor: String,
        reason: String,
        force: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.check_running()?;
        self.check_is_leader()?;
        let state = self.check_removal(node, force, deadline).await?;
        let nodes = BTreeSet::from([node.0]);
        let change = match state {
            RemovalState::Gone => return Ok(()),
            RemovalState::Unlisted => return self.record_removal(node, actor, reason, deadline).await,
            RemovalState::Voter => ChangeMembers::RemoveVoters(nodes),
            RemovalState::Learner => ChangeMembers::RemoveNodes(nodes),
        };
        if node == self.node() {
            self.transfer_leadership(None, deadline).await?;
            return Err(Error::NotLeader { leader: self.leader() });
        }
        self.run_change(change, false, deadline).await?;
        self.record_removal(node, actor, reason, deadline).await
    }

    /// Validates a removal, and returns the node's current membership state.
    async fn check_removal(&self, node: NodeId, force: bool, deadline: Instant) -> Result<RemovalState, Error> {
        let status = self.status();
        let Some(member) = status.members.iter().find(|member| member.node == node) else {
            let view = self.view();
            let cluster = &view.state().cluster;
            if cluster.is_removed(node) {
                return Ok(RemovalState::Gone);
            }
            let known = cluster.node(node).is_some();
            return known
                .then_some(RemovalState::Unlisted)
                .ok_or_else(|| not_a_member(node));
        };
        self.check_quorum_after(Change::Remove { node, force }, deadline)
            .await?;
        Ok(match member.voter {
            true => RemovalState::Voter,
            false => RemovalState::Learner,
        })
    }

    /// Adds a former member to the list of removed nodes.
    async fn record_removal(
        &self,
        node: NodeId,
        actor: String,
        reason: String,
        deadline: Instant,
    ) -> Result<(), Error> {
        let stamp = Stamp::default();
        let command = cluster::Command::RemoveNode {
            stamp,
            node,
            actor,
            reason,
        };
        let proposed = self.propose_cluster(command, step_deadline(deadline)).await;
        proposed.map(drop).map_err(|error| {
            let state = format!("node {node} is no longer a member, but may not be on the list of removed nodes yet");
            unfinished_error(error, &state, &format!("Repeat `mesh members remove {node}`"))
        })
    }

    pub(super) fn leader(&self) -> Option<Leader> {
        let (node, endpoint) = current_leader(&self.node.raft)?;
        Some(Leader {
            node: NodeId(node),
            api: endpoint.map(|e| e.api).unwrap_or_default(),
        })
    }

    /// Transfers leadership to `to`, or else to the most caught-up voter, preferring one without an alarm. The target
    /// must be able to lead immediately. Returns once another node leads. Leader only.
    ///
    /// # Errors
    /// [`Error::Membership`] if the target is not a voter, has an alarm, is being rebuilt or lags, or if no other voter
    /// exists.
    pub async fn transfer_leadership(&self, to: Option<NodeId>, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        let Some(target) = self.choose_successor(to, deadline).await? else {
            return Ok(());
        };
        let term = self.status().term;
        self.node.lead.record_transfer();
        self.node
            .raft
            .trigger()
            .transfer_leader(target.0)
            .await
            .map_err(|e| self.stopped_error(e.to_string()))?;
        // Waits for the published status, by which this node routes its requests.
        let (mut status, is_other) = (self.watch_status(), |leader: &Leader| leader.node != self.node());
        let succeeded = status.wait_for(|now| now.term >= term && now.leader.as_ref().is_some_and(is_other));
        match timeout_at(deadline, succeeded).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::unavailable("this node is shutting down")),
            Err(_) => Err(Error::DeadlineExceeded { maybe_applied: true }),
        }
    }
}

/// The membership state of a node that is to be removed.
enum RemovalState {
    /// Already on the list of removed nodes.
    Gone,
    /// No longer a member, but not yet listed: an earlier attempt was interrupted.
    Unlisted,
    Voter,
    Learner,
}

pub(super) fn not_a_member(node: NodeId) -> Error {
    let reason = format!("node {node} is not a member");
    Error::membership(MembershipRefusal::NotAMember, reason, ("no member", "a member"))
}
