//! Operator orders that a node executes: membership changes, leadership transfers, compaction and backups.
//!
//! An order belongs to one process and is lost if that process dies. The operator then repeats it.

use std::time::Duration;

use raft::{Consistency, Endpoint, Error, Handle, JoinRequest};
use statemachine::{
    ApplyOutcome, CompactHistory, Conditions, Hash, NodeId, Origin, Outcome, Request, Revision, Stamp, audit, cluster,
};
use tokio::time::Instant;

use super::topology::{Topology, host};
use crate::world::clock;

/// Timeout for one order.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// History younger than this is not compacted. No client retries an older request.
const RETENTION_MS: u64 = 8_000;
/// Maximum lag, in entries, at which a learner is promoted.
const LAG_MAX: u64 = 200;
/// The join secret of an invited node.
const SECRET: &[u8] = b"an invitation";

/// An operator's order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// To the leader: invite this node.
    Invite(NodeId),
    /// To an invited node: join.
    Join,
    /// To the leader: promote this learner once it has nearly caught up.
    Promote(NodeId),
    /// To the leader: remove this node permanently.
    Remove(NodeId),
    /// To the leader: transfer leadership.
    Transfer,
    /// To the leader: compact history that no client needs any more.
    Compact,
    /// To any node: take a backup that has every write acknowledged so far.
    Backup,
}

/// The result of a successful order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OrderOutput {
    /// The change was made.
    Changed,
    /// The new floor of history.
    Floor(Revision),
    /// A backup.
    Backup(TakenBackup),
}

/// A backup and its expected content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakenBackup {
    /// The node that it was taken from.
    pub node: NodeId,
    /// The revision and audit chain that it must contain. A linearizable read saw them before the backup began.
    pub seen: (Revision, Hash),
    /// The file.
    pub bytes: Vec<u8>,
}

/// The result of an order.
pub type OrderResult = Result<OrderOutput, String>;

/// Returns a node's addresses.
#[must_use]
pub fn endpoint(node: NodeId) -> Endpoint {
    Endpoint {
        raft: host(node).raft(),
        api: host(node).api(),
    }
}

/// Executes an order on this node.
pub async fn perform(handle: &Handle, order: Order, topology: Topology) -> OrderResult {
    let deadline = Instant::now() + TIMEOUT;
    let describe = |error: Error| error.to_string();
    match order {
        Order::Invite(node) => invite(handle, node, deadline).await,
        Order::Join => {
            let request = JoinRequest {
                secret: SECRET.to_vec(),
                members: topology.founders().map(|node| (node, endpoint(node).raft)).collect(),
                own: endpoint(handle.node()),
            };
            let joined = handle.join(&request, deadline).await;
            joined.map(|()| OrderOutput::Changed).map_err(|error| error.to_string())
        }
        Order::Promote(node) => {
            let status = handle.status();
            let member = status.members.iter().find(|member| member.node == node);
            let lag = member.and_then(|member| member.lag_entries);
            if lag.is_none_or(|lag| lag > LAG_MAX) {
                return Err(format!("n{node} is behind by {lag:?}"));
            }
            let promoted = handle.add_voter(node, deadline).await;
            promoted.map(|()| OrderOutput::Changed).map_err(describe)
        }
        Order::Remove(node) => {
            let (actor, reason) = ("operator".to_owned(), "simulation".to_owned());
            let removed = handle.remove_node(node, actor, reason, false, deadline).await;
            removed.map(|()| OrderOutput::Changed).map_err(describe)
        }
        Order::Transfer => {
            let handed = handle.transfer_leadership(None, deadline).await;
            handed.map(|()| OrderOutput::Changed).map_err(describe)
        }
        Order::Compact => compact(handle, deadline).await,
        Order::Backup => back_up(handle, deadline).await.map_err(describe),
    }
}

async fn invite(handle: &Handle, node: NodeId, deadline: Instant) -> OrderResult {
    let command = cluster::Command::InviteNode {
        stamp: Stamp::default(),
        node,
        secret: audit::fingerprint(SECRET),
        ttl_ms: 600_000,
        actor: "operator".to_owned(),
        reason: "simulation".to_owned(),
    };
    let committed = handle.propose_cluster(command, deadline).await;
    match committed.map_err(|error| error.to_string())?.outcome {
        ApplyOutcome::Cluster(cluster::Outcome::Applied | cluster::Outcome::Unchanged) => Ok(OrderOutput::Changed),
        other => Err(format!("{other:?}")),
    }
}

async fn compact(handle: &Handle, deadline: Instant) -> OrderResult {
    let view = handle.view();
    let mesh = &view.state().mesh;
    let Some(record) = mesh.mesh() else {
        return Err("there is no mesh yet".to_owned());
    };
    let kept = view.first_since(mesh.stamp().mesh_time_ms.saturating_sub(RETENTION_MS));
    let command = CompactHistory {
        mesh: record.id.clone(),
        to: kept.map_err(|error| error.to_string())?,
        // Production retains idempotency keys, and the history that they refer to, for longer than a run lasts.
        to_mesh_time_ms: 0,
    };
    let request = Request {
        origin: Origin {
            actor: "operator".to_owned(),
            reason: "simulation".to_owned(),
            received_wall_ms: clock::EPOCH_MS,
            ..Origin::default()
        },
        conditions: Conditions::default(),
        command: command.into(),
    };
    let committed = handle.propose(request, deadline).await;
    let committed = committed.map_err(|error| error.to_string())?;
    match committed.unit().map(|recorded| &recorded.unit.outcome) {
        Some(Outcome::Applied { .. }) => {}
        other => return Err(format!("{other:?}")),
    }
    let floor = handle.view().state().mesh.floor();
    if floor > record.floor {
        Ok(OrderOutput::Floor(floor))
    } else {
        Err(format!("compaction did not raise the history floor from {floor}"))
    }
}

async fn back_up(handle: &Handle, deadline: Instant) -> Result<OrderOutput, Error> {
    let view = handle.read(Consistency::Linearizable, deadline).await?;
    let mesh = &view.state().mesh;
    let seen = (mesh.position().revision, mesh.chain());
    let mut backup = handle.backup().await?;
    let mut bytes = Vec::new();
    while let Some(piece) = backup.next().await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(OrderOutput::Backup(TakenBackup {
        node: handle.node(),
        seen,
        bytes,
    }))
}
