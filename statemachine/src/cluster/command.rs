//! The commands of the cluster partition. Each leaves an audit row that is never pruned, so all of them must be rare.

use serde::{Deserialize, Serialize};

use super::{AlarmKind, FenceCause, MemberKey, NodeFacts, Note, NoteKind};
use crate::{ClusterId, Epoch, Hash, NodeId, Stamp, Term};

/// A change of the cluster partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A node tells what it runs. Also names the cluster, the first time.
    DescribeNode {
        /// The leader's clocks.
        stamp: Stamp,
        /// The cluster.
        cluster: ClusterId,
        /// The node.
        node: NodeId,
        /// The node's addresses, version and feature level.
        facts: NodeFacts,
    },
    /// A node is out for good and may not come back under its id.
    RemoveNode {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// The principal that removed the node.
        actor: String,
        /// Why.
        reason: String,
    },
    /// A new node may join, once, with a secret. Takes the place of an earlier invitation of the same node.
    InviteNode {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// SHA-256 of the secret in its join token.
        secret: Hash,
        /// For how long, in ms of mesh time.
        ttl_ms: u64,
        /// The principal that invited the node.
        actor: String,
        /// Why.
        reason: String,
    },
    /// A node makes use of its invitation. It becomes a member by a change of Raft's own membership, which follows.
    AdmitNode {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// SHA-256 of the secret that it showed.
        secret: Hash,
        /// `host:port` of its API.
        api: String,
        /// `host:port` of its node-to-node port.
        raft: String,
    },
    /// Something is wrong with a node.
    RaiseAlarm {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// What.
        kind: AlarmKind,
        /// With measured value and limit, in one line.
        detail: String,
    },
    /// It is well again, or an operator says so.
    ClearAlarm {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// What.
        kind: AlarmKind,
        /// The principal that cleared the alarm.
        actor: String,
        /// Why.
        reason: String,
    },
    /// A node proves itself by another key from now on. Since feature level 3.
    RecordKey {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// The key, as its certificate has it.
        key: MemberKey,
    },
    /// Keeps this cluster from being active. Ignored if it already has the superseding term. Since feature level 3.
    Fence {
        /// The leader's clocks.
        stamp: Stamp,
        /// The term that the cluster must reach.
        term: Term,
        /// The reason.
        cause: FenceCause,
    },
    /// Makes a fenced cluster passive. Ignored unless it has reached the term and another cluster is active. Since
    /// feature level 3.
    Unfence {
        /// The leader's clocks.
        stamp: Stamp,
        /// The term at which the other cluster confirmed being active.
        term: Term,
    },
    /// Agrees to a takeover. Ignored unless the epoch is above that of the last vote. Since feature level 3.
    Vote {
        /// The leader's clocks.
        stamp: Stamp,
        /// The epoch that the candidate may take.
        epoch: Epoch,
        /// The candidate.
        candidate: ClusterId,
    },
    /// Adds an entry to the cluster's own trail. Since feature level 3.
    Note {
        /// The leader's clocks.
        stamp: Stamp,
        /// The entry.
        note: Note,
    },
}

impl Command {
    /// The feature level that a program has to know to apply it.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::DescribeNode { .. }
            | Self::RemoveNode { .. }
            | Self::InviteNode { .. }
            | Self::AdmitNode { .. }
            | Self::RaiseAlarm { .. }
            | Self::ClearAlarm { .. } => 1,
            Self::RecordKey { .. }
            | Self::Fence { .. }
            | Self::Unfence { .. }
            | Self::Vote { .. }
            | Self::Note { .. } => 3,
        }
    }

    /// Returns true if it is what a node reports of itself, so that the node may carry it to the leader.
    #[must_use]
    pub fn is_report_of(&self, reporter: NodeId) -> bool {
        match self {
            Self::DescribeNode { node, .. }
            | Self::RaiseAlarm { node, .. }
            | Self::ClearAlarm { node, .. }
            | Self::RecordKey { node, .. } => *node == reporter,
            Self::Note { note, .. } => {
                note.node == reporter && matches!(note.kind, NoteKind::NodeReport | NoteKind::Refusals)
            }
            Self::RemoveNode { .. }
            | Self::InviteNode { .. }
            | Self::AdmitNode { .. }
            | Self::Fence { .. }
            | Self::Unfence { .. }
            | Self::Vote { .. } => false,
        }
    }

    /// The leader's clocks, to be stamped when it is proposed.
    pub fn stamp_mut(&mut self) -> &mut Stamp {
        match self {
            Self::DescribeNode { stamp, .. }
            | Self::RemoveNode { stamp, .. }
            | Self::InviteNode { stamp, .. }
            | Self::AdmitNode { stamp, .. }
            | Self::RaiseAlarm { stamp, .. }
            | Self::ClearAlarm { stamp, .. }
            | Self::RecordKey { stamp, .. }
            | Self::Fence { stamp, .. }
            | Self::Unfence { stamp, .. }
            | Self::Vote { stamp, .. }
            | Self::Note { stamp, .. } => stamp,
        }
    }
}
