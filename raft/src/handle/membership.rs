//! Who is a member, who votes, and who leads.

use std::collections::{BTreeMap, BTreeSet};

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use statemachine::{NodeId, Stamp, cluster};
use tokio::time::{Instant, timeout_at};

use crate::consensus::raft::leader_of;
use crate::error::{Error, Leader, MembershipRefusal};
use crate::handle::Handle;
use crate::handle::change::{step_deadline, unfinished};
use crate::handle::foresee::Change;
use crate::net::join::{self, JoinError, JoinRequest};
use crate::server::join::check_new;
use crate::types::Endpoint;

/// A change of members or leadership that somebody asks for.
#[derive(Clone, Debug)]
pub enum MemberChange {
    /// A node becomes a learner.
    Add(NodeId, Endpoint),
    /// A learner becomes a voter.
    Promote(NodeId),
    /// A node goes for good.
    Remove {
        /// The node.
        node: NodeId,
        /// As of [`Handle::remove_node`].
        force: bool,
    },
    /// Another leads: this one, or whoever has most of the log.
    Transfer(Option<NodeId>),
}

impl Handle {
    /// Looks at every rule that stands against a change, and does not make it. Leader only.
    ///
    /// # Errors
    /// What making it would be refused with.
    pub async fn check_change(&self, change: MemberChange, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        self.check_leads()?;
        match change {
            MemberChange::Add(node, endpoint) => {
                check_new(&self.node.raft, &self.node.publisher, node, &endpoint).map(|_| ())
            }
            MemberChange::Promote(node) => self.foresee(Change::Add(node), deadline).await,
            MemberChange::Remove { node, force } => self.check_removal(node, force, deadline).await.map(|_| ()),
            MemberChange::Transfer(to) => self.successor(to, deadline).await.map(|_| ()),
        }
    }

    fn check_leads(&self) -> Result<(), Error> {
        let status = self.status();
        if status.is_leader() {
            return Ok(());
        }
        Err(Error::NotLeader { leader: status.leader })
    }

    /// Adds a node that receives the log and does not vote. Leader only. Returns when the change
    /// is committed, not when the node has caught up: [`Status`] shows its lag. May be repeated.
    ///
    /// # Errors
    /// [`Error::Membership`]: it was removed for good, or there is a member with its id.
    pub async fn add_learner(&self, node: NodeId, endpoint: Endpoint, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        self.check_leads()?;
        if !check_new(&self.node.raft, &self.node.publisher, node, &endpoint)? {
            return Ok(());
        }
        let change = ChangeMembers::AddNodes(BTreeMap::from([(node.0, endpoint)]));
        self.change(change, true, deadline).await
    }

    /// Asks the cluster to take this node in, as a token that was given for it says; goes from one member to the next
    /// until the leader answers. May be repeated, also after a crash. Returns when this node is a member, not when it
    /// has caught up.
    ///
    /// # Errors
    /// The cluster refuses, or nobody answered in time.
    pub async fn join(&self, request: &JoinRequest, deadline: Instant) -> Result<(), JoinError> {
        join::ask(
            &self.node.pool,
            &self.node.pins,
            request,
            deadline,
            self.node.fatal.wait(),
        )
        .await
    }

    /// Lets a member vote. Leader only. One that votes already stays as it is.
    ///
    /// # Errors
    /// [`Error::Membership`]: it is not a member, or too few voters answer for it to be committed.
    pub async fn add_voter(&self, node: NodeId, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        self.foresee(Change::Add(node), deadline).await?;
        let change = ChangeMembers::AddVoterIds(BTreeSet::from([node.0]));
        self.change(change, true, deadline).await
    }

    /// Makes exactly these members the voters; others that vote now become learners. Leader only.
    ///
    /// # Errors
    /// [`Error::Membership`]: one of them is not a member, or the set is empty.
    pub async fn change_membership(&self, voters: BTreeSet<NodeId>, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        let voters: BTreeSet<u64> = voters.into_iter().map(|n| n.0).collect();
        self.change(ChangeMembers::ReplaceAllVoters(voters), true, deadline)
            .await
    }

    /// Takes a node out of the cluster for good: out of the membership, and onto the replicated
    /// list of removed nodes, whose connections are refused. Leader only; a leader asked to remove
    /// itself hands leadership over and answers [`Error::NotLeader`]. May be repeated.
    ///
    /// `force` takes it out also where each voter that stays and answers would be needed from then on, because another
    /// does not answer. What could not be committed is refused all the same.
    ///
    /// # Errors
    /// [`Error::Membership`]: it is not a member, or the last voter, or too few voters answer: nothing was changed.
    /// [`Error::Unavailable`] that may have been applied: a later step failed. The reason gives the state and the cure.
    pub async fn remove_node(
        &self,
        node: NodeId,
        actor: String,
        reason: String,
        force: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.check_running()?;
        self.check_leads()?;
        let standing = self.check_removal(node, force, deadline).await?;
        let gone = BTreeSet::from([node.0]);
        let change = match standing {
            Leaving::Gone => return Ok(()),
            Leaving::Unlisted => return self.list_removed(node, actor, reason, deadline).await,
            Leaving::Voter => ChangeMembers::RemoveVoters(gone),
            Leaving::Learner => ChangeMembers::RemoveNodes(gone),
        };
        if node == self.node() {
            self.transfer_leadership(None, deadline).await?;
            return Err(Error::NotLeader { leader: self.leader() });
        }
        self.change(change, false, deadline).await?;
        self.list_removed(node, actor, reason, deadline).await
    }

    /// What a node that is to be removed is now, where nothing stands against it.
    async fn check_removal(&self, node: NodeId, force: bool, deadline: Instant) -> Result<Leaving, Error> {
        let status = self.status();
        let Some(member) = status.members.iter().find(|member| member.node == node) else {
            let view = self.view();
            let cluster = &view.state().cluster;
            if cluster.is_removed(node) {
                return Ok(Leaving::Gone);
            }
            let known = cluster.node(node).is_some();
            return known.then_some(Leaving::Unlisted).ok_or_else(|| no_member(node));
        };
        self.foresee(Change::Remove { node, force }, deadline).await?;
        Ok(match member.voter {
            true => Leaving::Voter,
            false => Leaving::Learner,
        })
    }

    /// Puts a node that is out of the membership onto the list of removed ones.
    async fn list_removed(&self, node: NodeId, actor: String, reason: String, deadline: Instant) -> Result<(), Error> {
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
            unfinished(error, &state, &format!("Repeat `mesh members remove {node}`"))
        })
    }

    fn leader(&self) -> Option<Leader> {
        let (node, endpoint) = leader_of(&self.node.raft)?;
        Some(Leader {
            node: NodeId(node),
            api: endpoint.map(|e| e.api).unwrap_or_default(),
        })
    }

    /// Hands leadership to a voter, or to the most caught up one, rather to one without an alarm. Only a voter that can
    /// lead at once gets it. Returns when another leads. Leader only.
    ///
    /// # Errors
    /// [`Error::Membership`]: it is not a voter, has an alarm, is being rebuilt or lags; or there is no other.
    pub async fn transfer_leadership(&self, to: Option<NodeId>, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        let Some(target) = self.successor(to, deadline).await? else {
            return Ok(());
        };
        let mut metrics = self.node.raft.metrics();
        let own = self.node().0;
        self.node.lead.offered();
        self.node
            .raft
            .trigger()
            .transfer_leader(target.0)
            .await
            .map_err(|e| self.stopped(e.to_string()))?;
        loop {
            let leader = metrics.borrow_and_update().current_leader;
            if leader.is_some_and(|leader| leader != own) {
                return Ok(());
            }
            match timeout_at(deadline, metrics.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Error::unavailable("this node is shutting down")),
                Err(_) => return Err(Error::DeadlineExceeded { maybe_applied: true }),
            }
        }
    }
}

/// What a node that is to be removed is now.
enum Leaving {
    /// On the list of removed ones.
    Gone,
    /// Out of the membership by an attempt that got no further.
    Unlisted,
    Voter,
    Learner,
}

pub(super) fn no_member(node: NodeId) -> Error {
    let reason = format!("node {node} is not a member");
    Error::membership(MembershipRefusal::NotAMember, reason, ("no member", "a member"))
}
