//! Asks a cluster to admit this node, with the secret of a join token.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use statemachine::NodeId;
use tokio::time::{Instant, sleep};

use crate::error::Fatal;
use crate::net::NetError;
use crate::net::identity::RefusalCode;
use crate::net::message::{JoinRefusal, Lane, Message, Secret};
use crate::net::pins::PinnedNodes;
use crate::net::pool::Pool;
use crate::types::Endpoint;

/// Timeout of one join request, during which the leader commits two changes.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between rounds over all known members.
const PAUSE: Duration = Duration::from_millis(300);

/// The parameters of a join request.
#[derive(Clone)]
pub struct JoinRequest {
    /// The secret from its join token.
    pub secret: Vec<u8>,
    /// Members and their node-to-node addresses. Until this node has a membership, it communicates only with them.
    pub members: Vec<(NodeId, String)>,
    /// This node's endpoint.
    pub own: Endpoint,
}

impl std::fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "JoinRequest({:?} at {:?})", self.own, self.members)
    }
}

/// Why a node has not joined.
#[derive(Clone, Debug, thiserror::Error)]
pub enum JoinError {
    /// The cluster rejected the request. A retry will not help.
    #[error("{}: {detail}", refusal.code())]
    Refused {
        /// The reason.
        refusal: JoinRefusal,
        /// Human-readable detail.
        detail: String,
    },
    /// A member refused the connection. A retry will not help.
    #[error("node {node} refuses the connection ({code}): {detail}")]
    ConnectionRefused {
        /// The member.
        node: NodeId,
        /// The reason.
        code: RefusalCode,
        /// Human-readable detail.
        detail: String,
    },
    /// No leader responded in time. Safe to retry.
    #[error("no leader admitted this node in time; last attempt: {last}")]
    TimedOut {
        /// The result of the last attempt.
        last: String,
    },
    /// The node has stopped itself.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// Sends the request to one member after another, until the leader responds.
pub(crate) async fn join_cluster(
    pool: &Pool,
    pins: &PinnedNodes,
    request: &JoinRequest,
    deadline: Instant,
    fatal: impl Future<Output = Fatal>,
) -> Result<(), JoinError> {
    tokio::select! {
        done = try_members(pool, pins, request, deadline) => done,
        fatal = fatal => Err(JoinError::Fatal(fatal)),
    }
}

async fn try_members(
    pool: &Pool,
    pins: &PinnedNodes,
    request: &JoinRequest,
    deadline: Instant,
) -> Result<(), JoinError> {
    let known = request.members.iter().map(|(node, raft)| (node.0, raft.clone()));
    let mut known: BTreeMap<u64, String> = known.collect();
    let mut last = "no member was contacted".to_owned();
    loop {
        let mut untried = known.clone();
        // Ask the reported leader next, but no node twice in a round: two nodes may name each other as leader.
        let mut redirect = None;
        while let Some((node, raft)) = redirect.take().or_else(|| untried.pop_first()) {
            if Instant::now() >= deadline {
                return Err(JoinError::TimedOut { last });
            }
            match try_member(pool, (node, &raft), request, deadline).await? {
                JoinAttempt::Joined(members) => {
                    pins.add(members.into_iter().map(|(node, _)| node));
                    return Ok(());
                }
                JoinAttempt::Redirected(leader, raft) => {
                    tracing::info!(node, leader, raft, "join redirected to the leader");
                    last = format!("node {node} redirected to the leader, node {leader} at {raft}");
                    pins.add([leader]);
                    let is_new = known.insert(leader, raft.clone()).as_ref() != Some(&raft);
                    if untried.remove(&leader).is_some() || is_new {
                        redirect = Some((leader, raft));
                    }
                }
                JoinAttempt::Failed(why) => {
                    tracing::info!(node, raft, why, "join attempt failed");
                    last = format!("node {node} at {raft}: {why}");
                }
            }
        }
        if Instant::now() + PAUSE >= deadline {
            return Err(JoinError::TimedOut { last });
        }
        sleep(PAUSE).await;
    }
}

enum JoinAttempt {
    Joined(Vec<(u64, Endpoint)>),
    /// The leader, and its node-to-node port.
    Redirected(u64, String),
    Failed(String),
}

async fn try_member(
    pool: &Pool,
    (node, raft): (u64, &str),
    request: &JoinRequest,
    deadline: Instant,
) -> Result<JoinAttempt, JoinError> {
    let deadline = deadline.min(Instant::now() + JOIN_TIMEOUT);
    let at = Endpoint {
        raft: raft.to_owned(),
        api: String::new(),
    };
    let link = pool.link(node, &at, Lane::Control);
    let message = Message::Join {
        secret: Secret(request.secret.clone()),
        endpoint: request.own.clone(),
    };
    let response = match link.conn(deadline).await {
        Ok(conn) => conn.request(message, Vec::new(), deadline).await,
        Err(error) => Err(error),
    };
    match response {
        Ok(Message::Joined { members }) => Ok(JoinAttempt::Joined(members)),
        Ok(Message::JoinElsewhere {
            leader: Some((leader, at)),
        }) => Ok(JoinAttempt::Redirected(leader, at.raft)),
        Ok(Message::JoinElsewhere { leader: None }) => Ok(JoinAttempt::Failed("it knows no leader".to_owned())),
        Ok(Message::JoinRefused { refusal, detail }) => Err(JoinError::Refused { refusal, detail }),
        Ok(other) => Ok(JoinAttempt::Failed(format!("unexpected response {other:?}"))),
        Err(NetError::Refused { code, detail }) if !is_retryable(code) => Err(JoinError::ConnectionRefused {
            node: NodeId(node),
            code,
            detail,
        }),
        Err(error) => Ok(JoinAttempt::Failed(error.to_string())),
    }
}

/// Returns true if a retry, or another member, may admit the node after this refusal.
fn is_retryable(code: RefusalCode) -> bool {
    match code {
        RefusalCode::TooMany | RefusalCode::WrongTarget | RefusalCode::NotPinned | RefusalCode::NotAMember => true,
        RefusalCode::NoCertificate
        | RefusalCode::NotANode
        | RefusalCode::ForeignMesh
        | RefusalCode::ForeignCluster
        | RefusalCode::WrongNode
        | RefusalCode::Removed
        | RefusalCode::Protocol
        | RefusalCode::Expired
        | RefusalCode::OldKey
        | RefusalCode::StaleDirectory => false,
    }
}
