//! The inputs and outputs of a peer's [`Core`](super::core::Core).

use std::{fmt, sync::Arc, time::Duration};

use proto::v1::shard::r#move::Step;

use super::Shard;
use crate::shards::{Known, Token, Update};

/// Identifies a shard.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardKey {
    /// Its namespace.
    pub namespace: Arc<str>,
    /// Its number.
    pub shard: u32,
}

impl fmt::Display for ShardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.shard)
    }
}

/// The peer that owns a shard while it moves to this one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Owner {
    /// Its id.
    pub id: String,
    /// Its registered endpoints.
    pub endpoints: Vec<String>,
}

/// A peer's self-reported condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Condition {
    /// The peer serves normally.
    #[default]
    Ready,
    /// The peer asks for no more shards.
    Busy,
    /// The peer is about to stop.
    Leaving,
}

/// The reason why a shard is no longer served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// It is moving to another peer, which waits for this one to stop.
    Moving,
    /// It has another owner or none, or it was split or merged.
    Lost,
    /// The lease expired, because the mesh was unreachable for too long.
    Lease,
    /// The shard's fencing token changed. The shard restarts at once under the new token.
    Token,
    /// The mesh's epoch is later than that of the view or the lease. The peer requests both again.
    Epoch,
    /// The peer is stopping.
    Leaving,
}

/// The reason why a shard is no longer served, as a [`Listener`](super::Listener) gets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopReason {
    /// It is moving to another peer, which waits for this one to stop.
    Moving,
    /// It has another owner, or none.
    Lost,
    /// The lease expired, because the mesh was unreachable for too long.
    Lease,
    /// The shard's fencing token changed. The shard restarts at once under the new token.
    Token,
    /// The mesh's epoch is later than that of the view or the lease. The peer requests both again.
    Epoch,
    /// The peer is stopping.
    Leaving,
    /// It was split or merged, and this peer owns some of its keys in a new shard. Another peer may have owned them in between.
    Resized,
}

impl StopReason {
    /// Returns the name in lower case, as all SDKs write it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Moving => "moving",
            Self::Lost => "lost",
            Self::Lease => "lease",
            Self::Token => "token",
            Self::Epoch => "epoch",
            Self::Leaving => "leaving",
            Self::Resized => "resized",
        }
    }
}

impl From<StopReason> for Why {
    fn from(reason: StopReason) -> Self {
        match reason {
            StopReason::Moving => Self::Moving,
            StopReason::Lost | StopReason::Resized => Self::Lost,
            StopReason::Lease => Self::Lease,
            StopReason::Token => Self::Token,
            StopReason::Epoch => Self::Epoch,
            StopReason::Leaving => Self::Leaving,
        }
    }
}

/// An input to the core.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// Time has passed.
    Tick,
    /// A heartbeat was answered.
    Answered {
        /// The time at which the heartbeat was sent.
        sent: Duration,
        /// The lease's duration, counted from `sent`.
        lease: Duration,
        /// The revision that the view must reach, if the lease had expired or was from an earlier epoch.
        view_revision: u64,
        /// The mesh's epoch according to its leader.
        epoch: u64,
        /// The interval until the next heartbeat.
        next: Duration,
    },
    /// The response to a heartbeat shows that the peer's shards did not change between two revisions. Pass it first.
    Unchanged {
        /// The time at which the heartbeat was sent.
        sent: Duration,
        /// The heartbeat's `seen_revision`.
        after: u64,
        /// The response's `unchanged_until`.
        until: u64,
        /// The mesh's epoch according to its leader.
        epoch: u64,
    },
    /// The response to a heartbeat has a keeping lease. Pass it after [`Event::Answered`].
    Kept {
        /// The time at which the heartbeat was sent.
        sent: Duration,
        /// The response's `keeping_lease`, counted from `sent`.
        lease: Duration,
        /// The revision that the view must reach first.
        view_revision: u64,
        /// The mesh's epoch according to its leader.
        epoch: u64,
    },
    /// A heartbeat was not answered.
    Unanswered,
    /// The mesh does not know this peer or rejects its credential, so the peer must not serve.
    Refused,
    /// A watch on the peer's shards has begun. Later updates are from this mesh and epoch.
    Begun {
        /// The mesh's id.
        mesh: String,
        /// The mesh's epoch.
        epoch: u64,
    },
    /// An update to the peer's view of its shards.
    View(Update),
    /// The preparation of a shard has succeeded or failed.
    Prepared {
        /// The shard.
        shard: ShardKey,
        /// The revision at which the move began.
        begun: u64,
        /// True if the preparation succeeded.
        ready: bool,
    },
    /// Work on a shard has ended.
    Stopped {
        /// The shard.
        shard: ShardKey,
    },
    /// The program's stop did not complete, so work on the shard may still be running.
    StopFailed {
        /// The shard.
        shard: ShardKey,
    },
    /// An attempt to send an acknowledgement has ended.
    Told {
        /// The shard.
        shard: ShardKey,
        /// The revision at which the move began.
        begun: u64,
        /// The acknowledged step.
        step: Step,
        /// True if it was accepted or is no longer needed; false if it must be retried.
        done: bool,
    },
    /// The peer stops serving now. This also ends a hand-over.
    Leave,
    /// The peer asks the leader to move its shards away, and leaves once it owns none.
    /// From now on heartbeats must carry [`Core::condition`](super::core::Core::condition).
    HandOver,
}

/// An output of the core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send a heartbeat.
    Beat {
        /// The revision of the peer's view.
        seen_revision: u64,
        /// True if the peer is about to stop.
        leaving: bool,
    },
    /// Prepare to serve a shard.
    Prepare {
        /// The shard.
        shard: ShardKey,
        /// The revision at which the move began.
        begun: u64,
    },
    /// Discard a shard's preparation.
    Abandon {
        /// The shard.
        shard: ShardKey,
    },
    /// Serve a shard.
    Start {
        /// The shard.
        shard: ShardKey,
        /// The fencing token to serve under.
        token: Token,
    },
    /// Stop serving a shard.
    Stop {
        /// The shard.
        shard: ShardKey,
        /// The token that it was served under.
        token: Token,
        /// The reason. [`Core::stopping`](super::core::Core::stopping) also tells a resize apart.
        why: Why,
    },
    /// Replace served shards by new ones with the same hashes. Later calls for these numbers or hashes must wait until it has ended.
    Resize {
        /// The replaced shards and their tokens, in order of range. No [`Action::Stop`] follows for them.
        old: Vec<(Shard, Token)>,
        /// The new shards and their tokens, in order of range. No [`Action::Start`] follows for them.
        new: Vec<(Shard, Token)>,
    },
    /// Follow a shard's owner, or end the following.
    Standby {
        /// The shard.
        shard: Shard,
        /// The owner to follow; `None` ends the following.
        owner: Option<Owner>,
        /// True if this peer serves reads of the shard.
        is_reader: bool,
    },
    /// Replace the current watch, which lags or is from an earlier epoch, with one that starts from a snapshot.
    Follow(Known),
    /// Tell the mesh that a step is done.
    Acknowledge(Acknowledgement),
}

/// The acknowledgement of one step of a move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The shard.
    pub shard: ShardKey,
    /// The revision at which the move began.
    pub begun: u64,
    /// The completed step.
    pub step: Step,
    /// The shard's token.
    pub token: Token,
    /// True if the step failed.
    pub failed: bool,
}
