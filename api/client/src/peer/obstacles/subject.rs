//! The things that an obstacle can affect.

use proto::v1::obstacle::Kind;

use crate::peer::ShardKey;

/// The thing that an obstacle affects. Each has at most one open obstacle.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::peer) enum Subject {
    Lease,
    /// This process.
    Process,
    /// The service for which this peer stands.
    Service(Kind),
    /// The requests for all shards.
    Requests,
    /// The requests that still wait.
    Backlog,
    Shard(Kind, ShardKey),
    /// The requests for the key with this hash.
    Key(u64, ShardKey),
    /// An owned shard whose start has not begun.
    Waiting(ShardKey),
    /// Another peer, to which this one forwards requests.
    Peer(String),
}

impl Subject {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Lease => Kind::NoLease,
            Self::Process | Self::Backlog => Kind::Stalled,
            Self::Service(kind) | Self::Shard(kind, _) => *kind,
            Self::Requests => Kind::Failing,
            Self::Key(..) => Kind::KeyFailing,
            Self::Waiting(_) => Kind::Starting,
            Self::Peer(_) => Kind::Unreachable,
        }
    }

    pub(super) fn shard(&self) -> Option<&ShardKey> {
        match self {
            Self::Shard(_, shard) | Self::Key(_, shard) | Self::Waiting(shard) => Some(shard),
            _ => None,
        }
    }

    pub(super) fn peer(&self) -> Option<&str> {
        match self {
            Self::Peer(peer) => Some(peer),
            _ => None,
        }
    }

    /// Returns 0 for all shards, 1 for one shard or peer, and 2 for one key. At a limit, the narrowest gives way first.
    pub(super) fn narrowness(&self) -> usize {
        match self {
            Self::Lease | Self::Process | Self::Service(_) | Self::Requests | Self::Backlog => 0,
            Self::Shard(..) | Self::Waiting(_) | Self::Peer(_) => 1,
            Self::Key(..) => 2,
        }
    }
}
