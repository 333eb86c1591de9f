//! Messages of streaming, seeding, status and tails.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use statemachine::{ClusterId, Epoch, Hash, Position, RecordedUnit, Revision, Term};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Fetch(Box<Fetch>),
    Seed(SeedRead),
    /// Asks the sender's own leader for its [`Summary`].
    Summary,
    /// Asks the sender's own leader for its status.
    Status,
    Tails(TailQuery),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Response {
    /// `items` is a compressed frame of `Vec<Item>`, or empty.
    Units {
        tip: Tip,
        items: Bytes,
    },
    SeedNeeded(SeedCause),
    /// The receiver cannot serve the sender. Names the active cluster as the receiver knows it.
    Elsewhere {
        term: Term,
        active: ClusterId,
        endpoints: Vec<String>,
    },
    /// Compressed bytes of the backup stream. May hold none while the bandwidth is used up.
    Seed {
        bytes: Bytes,
        last: bool,
    },
    Summary(Summary),
    /// A `ReplicationStatus` in protobuf.
    Status(Bytes),
    /// A `ListTailResponse` in protobuf.
    Tails(Bytes),
}

/// A long poll for the units after `position`. Also acknowledges that position.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Fetch {
    /// Identifies copies of one request that reach the leader by several addresses.
    pub serial: u64,
    pub term: Term,
    pub position: Position,
    pub chain: Hash,
    pub digest: Hash,
    /// The last write of each cluster in the sender's history: epoch and sequence.
    pub vector: Vec<(ClusterId, Epoch, u64)>,
    /// Uncompressed bytes that the sender accepts. A single larger unit is sent alone.
    pub credit: u32,
    /// False if the receiver must respond at once.
    pub wait: bool,
    /// True if a node that does not lead should serve its committed units.
    pub any_node: bool,
    /// True if the receiver must confirm [`Tip::serving`] with its quorum.
    pub confirm: bool,
    pub endpoints: Vec<String>,
    /// The number of tails that the sender keeps.
    pub tails: u32,
}

/// A unit's canonical bytes, with the hashes after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item {
    #[serde(with = "serde_bytes")]
    pub unit: Vec<u8>,
    pub chain: Hash,
    pub digest: Hash,
}

impl From<&RecordedUnit> for Item {
    fn from(recorded: &RecordedUnit) -> Self {
        Self {
            unit: recorded.bytes.to_vec(),
            chain: recorded.chain,
            digest: recorded.digest,
        }
    }
}

/// The source's head at the time of a response. Carries only durations, so clock offsets have no effect.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Tip {
    pub term: Term,
    pub head: Revision,
    /// The mesh's feature level.
    pub level: u32,
    /// True if the source leads the active cluster.
    pub active: bool,
    /// True if it may also acknowledge writes.
    pub serving: bool,
    /// The time for which the source held the request.
    pub held: Duration,
    /// The age of the first unit that the follower lacks before this response, and after it. Zero if there is none.
    pub lag_before: Duration,
    pub lag_after: Duration,
}

/// The reason why a cluster is seeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum SeedCause {
    #[error("it has no state yet")]
    Empty,
    #[error("it has revision {has}, and history is kept from {oldest} on")]
    Compacted { has: Revision, oldest: Revision },
    #[error("it has revisions that the mesh's history lacks")]
    Diverged,
    #[error("its state differs from the active cluster's at revision {0}")]
    Digest(Revision),
    #[error("units were missing or damaged three times in a minute")]
    Faults,
    #[error("an operator requested it")]
    Requested,
}

/// Reads a seed from `offset` on. Offset 0 with a new `session` starts a seed. The last read can be repeated.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SeedRead {
    pub serial: u64,
    pub session: u64,
    pub offset: u64,
    pub credit: u32,
    pub cause: SeedCause,
}

/// A leader's measurements. Its followers copy them, so that they survive a leader change.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub term: Term,
    pub revision: Revision,
    pub acks: Vec<AckSummary>,
    pub tip: Option<TipSummary>,
}

/// A passive cluster's last acknowledgement.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AckSummary {
    pub cluster: ClusterId,
    pub revision: Revision,
    pub age: Duration,
    /// `None` if the cluster has all revisions.
    pub lag: Option<Duration>,
    pub tails: u32,
}

/// The last tip of the active cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TipSummary {
    pub cluster: ClusterId,
    pub term: Term,
    pub head: Revision,
    pub age: Duration,
    pub lag: Duration,
    pub staleness: Option<Duration>,
    pub writes_per_second: u64,
}

/// Selects a page of one cluster's tails.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TailQuery {
    pub only: Option<Hash>,
    pub after: Option<(Hash, Revision)>,
    pub limit: u32,
}
