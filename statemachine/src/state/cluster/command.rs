//! The commands of the cluster partition. Each leaves an audit row that is never pruned, so all of them must be rare.

use serde::{Deserialize, Serialize};

use super::{AlarmKind, FenceCause, MemberKey, NodeFacts, Note, NoteKind};
use crate::{ClusterId, Epoch, Hash, NodeId, Stamp, Term};

/// The first feature level with read-only nodes.
const READ_ONLY_LEVEL: u32 = 4;

/// A change of the cluster partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Records a node's description of itself. The first such command also sets the cluster's id.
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
    /// Removes a node permanently. Its id cannot be reused.
    RemoveNode {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// The principal that removed the node.
        actor: String,
        /// The operator's reason.
        reason: String,
    },
    /// Allows a new node to join once, with a secret. Replaces an earlier invitation of the same node.
    InviteNode {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// SHA-256 of the secret in its join token.
        secret: Hash,
        /// Validity period, in ms of mesh time.
        ttl_ms: u64,
        /// The principal that invited the node.
        actor: String,
        /// The operator's reason.
        reason: String,
    },
    /// Redeems a node's invitation. A Raft membership change follows and makes the node a member.
    AdmitNode {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// SHA-256 of the secret that the node presented.
        secret: Hash,
        /// `host:port` of its API.
        api: String,
        /// `host:port` of its node-to-node port.
        raft: String,
    },
    /// Raises an alarm for a node.
    RaiseAlarm {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// The kind of alarm.
        kind: AlarmKind,
        /// One line with the measured value and the limit.
        detail: String,
    },
    /// Clears an alarm, because the node has recovered or an operator disarmed it.
    ClearAlarm {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// The kind of alarm.
        kind: AlarmKind,
        /// The principal that cleared the alarm.
        actor: String,
        /// The reason for clearing it.
        reason: String,
    },
    /// Records the key that a node authenticates with from now on. Since feature level 3.
    RecordKey {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// The key from its certificate.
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
    /// Makes a node read-only for as long as its id exists: it stays a learner. A new node is marked before it becomes a
    /// member, so it is never promotable. Since feature level 4.
    MarkReadOnly {
        /// The leader's clocks.
        stamp: Stamp,
        /// The node.
        node: NodeId,
        /// The principal that chose the role.
        actor: String,
        /// The operator's reason.
        reason: String,
    },
}

impl Command {
    /// Returns the feature level needed to apply the command.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::DescribeNode { .. }
            | Self::RemoveNode { .. }
            | Self::InviteNode { .. }
            | Self::AdmitNode { .. }
            | Self::RaiseAlarm { .. }
            | Self::ClearAlarm { .. } => 1,
            Self::RecordKey { .. } | Self::Unfence { .. } | Self::Vote { .. } | Self::Note { .. } => 3,
            Self::Fence { cause, .. } => cause.level(),
            Self::MarkReadOnly { .. } => READ_ONLY_LEVEL,
        }
    }

    /// Returns true if the command is a node's report about itself, which that node may forward to the leader.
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
            | Self::Vote { .. }
            | Self::MarkReadOnly { .. } => false,
        }
    }

    /// Returns the timestamps, for the leader to set when it proposes the command.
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
            | Self::Note { stamp, .. }
            | Self::MarkReadOnly { stamp, .. } => stamp,
        }
    }

    /// Returns the leader's clocks when it proposed the command.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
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
            | Self::Note { stamp, .. }
            | Self::MarkReadOnly { stamp, .. } => *stamp,
        }
    }
}
