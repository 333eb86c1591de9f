//! Admits a node that presents the secret of its join token.

use std::collections::BTreeMap;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use statemachine::cluster::{self, InvitationRefused, Outcome};
use statemachine::{ApplyOutcome, NodeId, Stamp, audit};
use tokio::time::{Instant, timeout_at};

use crate::consensus::propose::Proposer;
use crate::consensus::raft::{Raft, current_leader};
use crate::error::{Error, MembershipRefusal};
use crate::net::join::JOIN_TIMEOUT;
use crate::net::message::{JoinRefusal, Message, Secret};
use crate::state::publish::Publisher;
use crate::types::Endpoint;

/// Shared with the dialling side, so that one log filter covers both.
const LOG_TARGET: &str = "meshkit_raft::net::join";

/// Maximum length of an address: a host name and its port.
const ADDRESS_BYTES_MAX: usize = 261;
/// Maximum length of a secret.
const SECRET_BYTES_MAX: usize = 64;

/// Returns true if the node is new, and false if it is already a member with the same endpoints.
///
/// # Errors
/// [`Error::Membership`] if a member has its id and other endpoints, or it was permanently removed.
pub(crate) fn check_new(raft: &Raft, state: &Publisher, node: NodeId, endpoint: &Endpoint) -> Result<bool, Error> {
    if state.view().state().cluster.is_removed(node) {
        let reason = format!("node {node} was removed for good: a new node needs a new id");
        let measure = ("removed for good", "an id that was never used");
        return Err(Error::membership(MembershipRefusal::NodeRemoved, reason, measure));
    }
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    match metrics.membership_config.get_node(&node.0) {
        None => Ok(true),
        Some(known) if known == endpoint => Ok(false),
        Some(Endpoint { raft, api }) => {
            let reason = format!("node {node} is already a member, with API address {api} and Raft address {raft}");
            let measure = ("a member with other addresses", "no member");
            Err(Error::membership(MembershipRefusal::MemberExists, reason, measure))
        }
    }
}

/// Handles a join request: adds the node as a learner, redirects it or rejects it.
pub(crate) async fn admit(
    raft: &Raft,
    proposer: &Proposer,
    node: NodeId,
    secret: Secret,
    endpoint: Endpoint,
) -> Result<Message, String> {
    if raft.as_leader().is_err() {
        let leader = current_leader(raft).filter(|(leader, _)| *leader != proposer.own.0);
        let leader = leader.and_then(|(leader, at)| Some((leader, at?)));
        return Ok(Message::JoinElsewhere { leader });
    }
    let deadline = Instant::now() + JOIN_TIMEOUT;
    if let Err((refusal, detail)) = redeem_invitation(raft, proposer, node, &secret, &endpoint, deadline).await? {
        tracing::warn!(target: LOG_TARGET, %node, ?refusal, detail, "join request refused");
        return Ok(Message::JoinRefused { refusal, detail });
    }
    let change = ChangeMembers::AddNodes(BTreeMap::from([(node.0, endpoint)]));
    // Has no effect if the node is already a member.
    match timeout_at(deadline, raft.change_membership(change, true)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => return Err(proposer.convert_with_leader(error).to_string()),
        Err(_) => return Err("adding the node took too long".to_owned()),
    }
    tracing::info!(target: LOG_TARGET, %node, "node joined by invitation");
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.membership_config.nodes().map(|(id, at)| (*id, at.clone()));
    Ok(Message::Joined {
        members: members.collect(),
    })
}

type JoinVerdict = Result<(), (JoinRefusal, String)>;

/// Redeems a node's invitation. It is single-use, but the same node may repeat its request.
async fn redeem_invitation(
    raft: &Raft,
    proposer: &Proposer,
    node: NodeId,
    secret: &Secret,
    endpoint: &Endpoint,
    deadline: Instant,
) -> Result<JoinVerdict, String> {
    if let Err(why) = check_well_formed(secret, endpoint) {
        return Ok(Err((JoinRefusal::Malformed, why)));
    }
    let command = cluster::Command::AdmitNode {
        stamp: Stamp::default(),
        node,
        secret: audit::fingerprint(&secret.0),
        api: endpoint.api.clone(),
        raft: endpoint.raft.clone(),
    };
    let committed = proposer.propose_cluster(command, deadline).await;
    match committed.map_err(|e| e.to_string())?.outcome {
        ApplyOutcome::Cluster(Outcome::Applied | Outcome::Unchanged) => {}
        ApplyOutcome::Cluster(Outcome::NodeRemoved) => {
            let detail = format!("node {node} was removed for good");
            return Ok(Err((JoinRefusal::NodeRemoved, detail)));
        }
        ApplyOutcome::Cluster(Outcome::NotInvited(why)) => return Ok(Err(join_refusal(why, node))),
        other => return Err(format!("unexpected result of the admission: {other:?}")),
    }
    match check_new(raft, &proposer.publisher, node, endpoint) {
        Ok(_) => Ok(Ok(())),
        Err(Error::Membership { refusal, reason, .. }) => {
            let refusal = match refusal {
                MembershipRefusal::NodeRemoved => JoinRefusal::NodeRemoved,
                _ => JoinRefusal::MemberExists,
            };
            Ok(Err((refusal, reason)))
        }
        Err(error) => Err(error.to_string()),
    }
}

fn join_refusal(why: InvitationRefused, node: NodeId) -> (JoinRefusal, String) {
    match why {
        InvitationRefused::Unknown => (
            JoinRefusal::TokenInvalid,
            format!("the token matches no invitation of node {node}; a newer invitation replaces an older one"),
        ),
        InvitationRefused::Expired => (
            JoinRefusal::TokenExpired,
            format!("this invitation of node {node} has expired"),
        ),
        InvitationRefused::Used => (
            JoinRefusal::TokenUsed,
            format!("this invitation of node {node} was used already, with other endpoints"),
        ),
    }
}

fn check_well_formed(secret: &Secret, endpoint: &Endpoint) -> Result<(), String> {
    if secret.0.is_empty() || secret.0.len() > SECRET_BYTES_MAX {
        return Err(format!("the secret has an invalid length of {} bytes", secret.0.len()));
    }
    for address in [&endpoint.api, &endpoint.raft] {
        let port = address.rsplit_once(':').and_then(|(host, port)| {
            let plain = !host.is_empty() && host.chars().all(|c| c.is_ascii_graphic());
            plain.then(|| port.parse::<u16>().ok()).flatten()
        });
        if address.len() > ADDRESS_BYTES_MAX || port.is_none_or(|port| port == 0) {
            return Err("an endpoint is not of the form host:port".to_owned());
        }
    }
    Ok(())
}
