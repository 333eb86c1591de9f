//! Membership changes, invitations and leadership transfer.

mod role;

use proto::v1;
use raft::{Endpoint, Error as RaftError, MemberChange, Status, status::Member};
use statemachine::{ApplyOutcome, NodeAction, NodeId, Stamp, audit, cluster};
use tokio::time::Instant;
use tonic::Response;

use self::role::with_role;
use super::changes::{Change, ChangeMode};
use crate::{
    Error,
    error::node_removed_error,
    services::{Api, ServiceRequest},
    wire::{
        convert,
        join_token::{Contact, JoinToken, SECRET_BYTES},
    },
};

/// Default lifetime of an invitation.
const TTL_MS_DEFAULT: u64 = 3_600_000;
/// Minimum lifetime of an invitation.
const TTL_MS_MIN: u64 = 1_000;
/// Maximum lifetime of an invitation: 7 days.
const TTL_MS_MAX: u64 = 604_800_000;
/// Maximum length of a `host:port` address.
const ADDRESS_BYTES_MAX: usize = 261;

impl Api {
    pub(super) async fn add(
        &self,
        rpc: ServiceRequest<v1::AddMemberRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Error> {
        let (call, message) = (&rpc.call, &rpc.message);
        let node = node_id(message.id)?;
        let change = member_change(&rpc, NodeAction::Add, node, &message.reason, &message.ticket)?
            .with("api", &message.api)
            .with("raft", &message.raft);
        let change = with_role(change, message.read_only);
        check_address("api", &message.api)?;
        check_address("raft", &message.raft)?;
        let status = self.leader_status()?;
        let endpoint = Endpoint {
            api: message.api.clone(),
            raft: message.raft.clone(),
        };
        let handle = &self.core.handle;
        let checked = handle.check_change(MemberChange::Add(node, endpoint.clone()), call.deadline);
        let checked = checked.await.map_err(Error::from);
        let checked = checked.and_then(|()| self.check_role(node, message.read_only, &status));
        let mode = self.admit_change(&rpc, &change, checked).await?;
        if mode.applies_change() {
            tracing::info!(actor = %call.principal.subject, why = %change.reason_with_ticket(), %node, "adding node on request");
            if message.read_only {
                self.mark_read_only(&rpc, &change, node).await?;
            }
            let added = handle.add_learner(node, endpoint, call.deadline).await;
            added.map_err(|error| self.audit_rejection(&rpc, &change, error.into()))?;
        }
        Ok(mode.add_headers(self.members(&handle.view())))
    }

    pub(super) async fn promote(
        &self,
        rpc: ServiceRequest<v1::PromoteMemberRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Error> {
        let (call, message) = (&rpc.call, &rpc.message);
        let node = node_id(message.id)?;
        let change = member_change(&rpc, NodeAction::Promote, node, &message.reason, &message.ticket)?;
        let status = self.leader_status()?;
        let mode = self
            .admit_change(&rpc, &change, self.check_promotable(node, &status, call.deadline).await)
            .await?;
        let is_voter = |member: &Member| member.node == node && member.voter;
        if mode.applies_change() && !status.members.iter().any(is_voter) {
            tracing::info!(actor = %call.principal.subject, why = %change.reason_with_ticket(), %node, "promoting node to voter on request");
            let promoted = self.core.handle.add_voter(node, call.deadline).await;
            promoted.map_err(|error| self.audit_rejection(&rpc, &change, error.into()))?;
        }
        Ok(mode.add_headers(self.members(&self.core.handle.view())))
    }

    /// Checks that a node may become a voter, or already is one.
    async fn check_promotable(&self, node: NodeId, status: &Status, deadline: Instant) -> Result<(), Error> {
        let Some(member) = status.members.iter().find(|member| member.node == node) else {
            return Err(Error::not_found("member", &node.to_string()));
        };
        if member.voter {
            return Ok(());
        }
        let handle = &self.core.handle;
        // Checked before the lag, whose error tells the operator to wait.
        handle.check_may_vote(node)?;
        check_caught_up(member, handle.view().state().mesh.settings().learner_lag_max)?;
        Ok(handle.check_change(MemberChange::Promote(node), deadline).await?)
    }

    pub(super) async fn remove(
        &self,
        rpc: ServiceRequest<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Error> {
        let (call, message) = (&rpc.call, &rpc.message);
        let (node, force) = (node_id(message.id)?, message.force);
        let change =
            member_change(&rpc, NodeAction::Remove, node, &message.reason, &message.ticket)?.with("force", force);
        let handle = &self.core.handle;
        let checked = handle.check_change(MemberChange::Remove { node, force }, call.deadline);
        let checked = checked.await.map_err(Error::from);
        let remove = || {
            handle.remove_node(
                node,
                call.principal.subject.clone(),
                change.reason_with_ticket(),
                force,
                call.deadline,
            )
        };
        // The leader transfers leadership first. Its successor removes the node and audits the removal.
        if node == handle.node() && checked.is_ok() && !change.dry_run() && self.is_approved(&rpc, &change)? {
            remove().await?;
        }
        let mode = self.admit_change(&rpc, &change, checked).await?;
        if mode.applies_change() {
            let removed = remove().await;
            removed.map_err(|error| self.audit_rejection(&rpc, &change, error.into()))?;
        }
        Ok(mode.add_headers(self.members(&handle.view())))
    }

    pub(super) async fn transfer(
        &self,
        rpc: ServiceRequest<v1::TransferLeadershipRequest>,
    ) -> Result<Response<v1::Status>, Error> {
        let (call, message) = (&rpc.call, &rpc.message);
        let to = (message.to != 0).then_some(NodeId(message.to));
        let subject = to.map_or_else(|| "leader".to_owned(), |node| format!("member/{node}"));
        let audit_text = (message.reason.as_str(), message.ticket.as_str());
        let change = Change::of(&rpc, NodeAction::TransferLeadership, subject, audit_text)?;
        let handle = &self.core.handle;
        let checked = handle.check_change(MemberChange::Transfer(to), call.deadline).await;
        let mode = self.admit_change(&rpc, &change, checked.map_err(Error::from)).await?;
        // If no target was named, a retry accepts whichever node leads after the first attempt.
        let done = mode == ChangeMode::Retry && to.is_none();
        if mode.applies_change() && !done {
            tracing::info!(actor = %call.principal.subject, why = %change.reason_with_ticket(), ?to, "transferring leadership on request");
            let transferred = handle.transfer_leadership(to, call.deadline).await;
            transferred.map_err(|error| self.audit_rejection(&rpc, &change, error.into()))?;
        }
        Ok(mode.add_headers(self.status()))
    }

    pub(super) async fn invite(
        &self,
        rpc: ServiceRequest<v1::InviteMemberRequest>,
    ) -> Result<Response<v1::Invitation>, Error> {
        let (call, message) = (&rpc.call, &rpc.message);
        let ttl_ms = match message.ttl_ms {
            0 => TTL_MS_DEFAULT,
            ttl_ms if (TTL_MS_MIN..=TTL_MS_MAX).contains(&ttl_ms) => ttl_ms,
            other => {
                let [min, max, given] = [TTL_MS_MIN, TTL_MS_MAX, other].map(api_input::duration::humanize_ms);
                let why = format!("an invitation lasts {min} to {max}, not {given}");
                return Err(Error::invalid("ttlMs", why));
            }
        };
        let status = self.leader_status()?;
        let invitee = self.choose_invitee(message.id, &status);
        let node = invitee.as_ref().map_or(NodeId(message.id), |node| *node);
        let change =
            member_change(&rpc, NodeAction::Invite, node, &message.reason, &message.ticket)?.with("ttlMs", ttl_ms);
        let change = with_role(change, message.read_only);
        let checked = invitee.and_then(|node| self.check_role(node, message.read_only, &status));
        let mode = self.admit_change(&rpc, &change, checked).await?;
        let expires_ms = self.core.clock.wall_ms().saturating_add(ttl_ms);
        let token = match mode.applies_change() {
            true => {
                self.create_invitation(&rpc, &change, node, ttl_ms, &status, expires_ms)
                    .await?
            }
            false => String::new(),
        };
        tracing::info!(actor = %call.principal.subject, %node, ttl_ms, dry_run = !mode.applies_change(), "node invited");
        let response = v1::Invitation {
            node: node.0,
            expires_at: Some(convert::time(expires_ms)),
            token,
        };
        Ok(mode.add_headers(self.respond_at(self.core.handle.view().position().revision, response)))
    }

    /// Records an invitation, and returns its join token.
    async fn create_invitation(
        &self,
        rpc: &ServiceRequest<v1::InviteMemberRequest>,
        change: &Change,
        node: NodeId,
        ttl_ms: u64,
        status: &Status,
        expires_ms: u64,
    ) -> Result<String, Error> {
        let (call, read_only) = (&rpc.call, rpc.message.read_only);
        if read_only {
            self.mark_read_only(rpc, change, node).await?;
        }
        let mut secret = [0; SECRET_BYTES];
        aws_lc_rs::rand::fill(&mut secret).map_err(|_| Error::internal("cannot generate random bytes"))?;
        let command = cluster::Command::InviteNode {
            stamp: Stamp::default(),
            node,
            secret: audit::fingerprint(&secret),
            ttl_ms,
            actor: call.principal.subject.clone(),
            reason: change.reason_with_ticket(),
        };
        let committed = self.core.handle.propose_cluster(command, call.deadline).await?;
        if let ApplyOutcome::Cluster(cluster::Outcome::NodeRemoved) = committed.outcome {
            return Err(self.audit_rejection(rpc, change, node_removed_error(node)));
        }
        let token = self.token(node, read_only, status, &secret, expires_ms);
        token.encode().map_err(|error| Error::internal(error.to_string()))
    }

    fn token(&self, node: NodeId, read_only: bool, status: &Status, secret: &[u8], expires_ms: u64) -> JoinToken {
        let contact = |member: &Member| Contact {
            node: member.node.0,
            raft: member.raft.clone(),
        };
        // Read-only nodes never lead, and many of them would not fit into a token.
        let may_lead = status.members.iter().filter(|member| !member.read_only);
        JoinToken {
            mesh: self.core.mesh().to_string(),
            cluster: self.core.cluster.to_string(),
            node: node.0,
            read_only,
            members: may_lead.map(contact).collect(),
            authorities: self.core.facts.authorities(),
            secret: secret.iter().map(|byte| format!("{byte:02x}")).collect(),
            expires_ms,
        }
    }

    /// Returns the node to invite: the requested one, or the lowest id that was never used or invited.
    fn choose_invitee(&self, requested: u64, status: &Status) -> Result<NodeId, Error> {
        let view = self.core.handle.view();
        let cluster = &view.state().cluster;
        let is_member = |node: NodeId| status.members.iter().any(|member| member.node == node);
        if requested == 0 {
            let invited =
                |node: NodeId| cluster.is_read_only(node) || cluster.invitations().any(|(invited, _)| invited == node);
            let free = |node: &NodeId| {
                !is_member(*node) && !cluster.is_removed(*node) && cluster.node(*node).is_none() && !invited(*node)
            };
            let found = (1..=NODE_IDS).map(NodeId).find(free);
            return found
                .ok_or_else(|| Error::invalid("id", "cannot choose a node id: all low ids are used; set `id`"));
        }
        let node = node_id(requested)?;
        if cluster.is_removed(node) {
            return Err(node_removed_error(node));
        }
        if is_member(node) {
            let measure = ("a member", "no member");
            return Err(
                Error::rule("member_exists", format!("node {node} is a member"), measure)
                    .hint("choose an id that was never used, or omit the id to let the mesh choose one"),
            );
        }
        Ok(node)
    }

    /// Returns the Raft status if this node is the leader, and `not_leader` otherwise.
    pub(in crate::services) fn leader_status(&self) -> Result<Status, Error> {
        let status = self.core.handle.status();
        if status.is_leader() {
            return Ok(status);
        }
        Err(RaftError::NotLeader { leader: status.leader }.into())
    }
}

fn member_change<T: prost::Message>(
    rpc: &ServiceRequest<T>,
    action: NodeAction,
    node: NodeId,
    reason: &str,
    ticket: &str,
) -> Result<Change, Error> {
    Change::of(rpc, action, format!("member/{node}"), (reason, ticket))
}

/// Number of ids searched for a free one. A cluster that replaced a node every day would need 27 years to use them.
const NODE_IDS: u64 = 10_000;

fn node_id(id: u64) -> Result<NodeId, Error> {
    /// The largest id that JSON carries exactly.
    const MAX: u64 = (1 << 53) - 1;
    match id {
        0 => Err(Error::invalid("id", "node ids start at 1")),
        1..=MAX => Ok(NodeId(id)),
        _ => Err(Error::invalid("id", format!("node ids go up to {MAX}"))),
    }
}

fn check_address(field: &'static str, text: &str) -> Result<(), Error> {
    let port = text.rsplit_once(':').and_then(|(host, port)| {
        let is_host = !host.is_empty() && host.chars().all(|c| c.is_ascii_graphic() && c != '/');
        is_host.then(|| port.parse::<u16>().ok()).flatten()
    });
    if text.len() <= ADDRESS_BYTES_MAX && port.is_some_and(|port| port != 0) {
        return Ok(());
    }
    Err(Error::invalid(
        field,
        "expected host:port, as in the node's configuration",
    ))
}

fn check_caught_up(member: &Member, limit: u64) -> Result<(), Error> {
    let lag = match member.lag_entries {
        Some(lag) if lag <= limit => return Ok(()),
        Some(lag) => lag.to_string(),
        None => "an unknown number of".to_owned(),
    };
    let node = member.node;
    let detail = format!("node {node} is {lag} log entries behind; the limit for promotion is {limit}");
    let measure = (format!("{lag} entries"), format!("{limit} entries"));
    Err(Error::rule("learner_lagging", detail, measure)
        .hint("wait until `mesh members list` shows that it has caught up, and try again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_names_with_ports() {
        for good in ["127.0.0.1:7501", "node-4.example:1", "[::1]:65535"] {
            assert!(check_address("raft", good).is_ok(), "{good}");
        }
        for bad in [
            "",
            "host",
            ":1",
            "host:",
            "host:0",
            "host:65536",
            "https://h:1",
            "a b:1",
            &format!("{}:1", "h".repeat(300)),
        ] {
            assert_eq!(check_address("raft", bad).unwrap_err().problem().field, "raft", "{bad}");
        }
    }
}
