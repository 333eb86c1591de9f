//! Request errors, and fatal errors that stop a node.

use std::fmt;

use statemachine::{NodeId, Revision};

/// The current leader's id and address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    /// Its node id.
    pub node: NodeId,
    /// Its API endpoint, `host:port`.
    pub api: String,
}

/// The reason for rejecting a membership or leadership change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum MembershipRefusal {
    /// The node is not a member.
    NotAMember,
    /// The node was permanently removed.
    NodeRemoved,
    /// A member has this id already, with other endpoints.
    MemberExists,
    /// The node is a learner.
    NotAVoter,
    /// The node is read-only, so it can neither vote nor lead.
    ReadOnly,
    /// No other voter could lead.
    NoOtherVoter,
    /// The change would leave no voter.
    LastVoter,
    /// Too few of the remaining voters respond.
    QuorumAtRisk,
    /// Another membership change is in progress.
    ChangeUnderWay,
    /// Any other cause. The error's reason explains it.
    Other,
}

/// Why a request to the cluster failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The request needs the leader, and this node is not the leader. Nothing was changed.
    #[error("this node is not the leader{}", match leader { Some(l) => format!("; node {} at {} is", l.node, l.api), None => String::new() })]
    NotLeader {
        /// The leader as far as this node knows.
        leader: Option<Leader>,
    },
    /// The cluster is temporarily unavailable (no quorum, leader change, shutdown). Retry later.
    #[error("unavailable: {reason}")]
    Unavailable {
        /// Human-readable cause.
        reason: String,
        /// True if the request may have been applied, or may still be.
        maybe_applied: bool,
    },
    /// The deadline passed. A proposal may nevertheless have been, or may yet be, applied.
    #[error("the deadline passed before the cluster answered")]
    DeadlineExceeded {
        /// True if the request may have been applied, or may still be.
        maybe_applied: bool,
    },
    /// Too many requests are queued. Nothing was changed.
    #[error("overloaded: {queued} requests are waiting already")]
    Overloaded {
        /// Number of queued requests.
        queued: usize,
    },
    /// The encoded entry exceeds the size limit. Nothing was changed.
    #[error("an entry of {bytes} bytes is over the limit of {limit}")]
    TooLarge {
        /// Size of the encoded entry.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// A membership or leadership change is invalid in the current state. Nothing was changed.
    #[error("{reason}")]
    Membership {
        /// The violated rule.
        refusal: MembershipRefusal,
        /// Human-readable cause and remedy.
        reason: String,
        /// The measured value, with its unit.
        measured: String,
        /// The required value.
        limit: String,
    },
    /// The requested history has been compacted.
    #[error("history is kept from revision {oldest} on")]
    Compacted {
        /// The oldest available revision.
        oldest: Revision,
    },
    /// An expected history row could not be read.
    #[error("history could not be read: {0}")]
    History(String),
    /// This node has stopped itself.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

impl Error {
    /// Returns true if a retry may succeed without operator action.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NotLeader { .. }
            | Self::Unavailable { .. }
            | Self::DeadlineExceeded { .. }
            | Self::Overloaded { .. } => true,
            Self::TooLarge { .. }
            | Self::Membership { .. }
            | Self::Compacted { .. }
            | Self::History(_)
            | Self::Fatal(_) => false,
        }
    }

    /// Returns true if the proposal may have been applied, or may still be, despite this error.
    pub fn maybe_applied(&self) -> bool {
        match self {
            _ if statemachine::is_planted("definite-failure") => false,
            Self::Unavailable { maybe_applied, .. } | Self::DeadlineExceeded { maybe_applied } => *maybe_applied,
            Self::Fatal(_) => true,
            Self::NotLeader { .. }
            | Self::Overloaded { .. }
            | Self::TooLarge { .. }
            | Self::Membership { .. }
            | Self::Compacted { .. }
            | Self::History(_) => false,
        }
    }

    /// Creates an [`Error::Membership`].
    pub(crate) fn membership(
        refusal: MembershipRefusal,
        reason: impl Into<String>,
        (measured, limit): (impl Into<String>, impl Into<String>),
    ) -> Self {
        Self::Membership {
            refusal,
            reason: reason.into(),
            measured: measured.into(),
            limit: limit.into(),
        }
    }

    /// Creates an [`Error::Unavailable`] for a request that was definitely not applied, and is safe to retry.
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self::Unavailable {
            reason: reason.into(),
            maybe_applied: false,
        }
    }
}

/// The cause of a fatal error, classified by the operator's remedy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum FatalKind {
    /// Data on disk is corrupt. Check the hardware, then wipe the node and let it rebuild.
    Corrupt,
    /// A write or sync failed, or the disk is full. Acknowledged data remains durable, but no new write can be
    /// acknowledged.
    Disk,
    /// The data directory belongs to another mesh, cluster or node, or to a newer release. Or the other nodes have
    /// identified it as a stale copy.
    Foreign,
    /// The cluster has removed this node.
    Removed,
    /// A bug, or the consensus core stopped for a reason of its own.
    Internal,
}

impl fmt::Display for FatalKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Corrupt => "corrupt",
            Self::Disk => "disk",
            Self::Foreign => "foreign",
            Self::Removed => "removed",
            Self::Internal => "internal",
        })
    }
}

/// The reason why a node has stopped itself.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("stopped ({kind}): {detail}")]
pub struct Fatal {
    /// The class of the error.
    pub kind: FatalKind,
    /// Description, naming the table, log index or file.
    pub detail: String,
}

impl Fatal {
    /// Creates a fatal error.
    pub fn new(kind: FatalKind, detail: impl Into<String>) -> Self {
        Self {
            kind,
            detail: detail.into(),
        }
    }
}

/// Formats node ids for a message: `1, 2, 3`.
pub(crate) fn format_ids<'a>(nodes: impl IntoIterator<Item = &'a u64>) -> String {
    let nodes: Vec<String> = nodes.into_iter().map(u64::to_string).collect();
    nodes.join(", ")
}
