//! The data that a peer sends with a heartbeat.

use std::{collections::BTreeMap, sync::Arc};

pub use statemachine_rules::{FAILURE_CHARS_MAX, FAILURES_MAX, HOTTEST_MAX, KEY_FAILURES_MAX};

use super::ranges::RangeLoad;
use crate::{ClusterId, NamespaceId, PeerId, Revision, record::ShardId};

/// Maximum number of telemetry values in a report.
pub const TELEMETRY_MAX: usize = 32;
/// Maximum length of a telemetry name, in bytes.
pub const TELEMETRY_NAME_BYTES_MAX: usize = 64;

/// A peer's self-reported condition.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Condition {
    /// It is serving.
    #[default]
    Ready,
    /// It requests no additional shards.
    Busy,
    /// It is about to stop, so its lease is not renewed.
    Leaving,
    /// It is about to stop, and asks for its shards to be moved first. It keeps its lease meanwhile.
    HandingOver,
}

impl Condition {
    /// Returns true if the peer is about to stop.
    #[must_use]
    pub const fn is_stopping(self) -> bool {
        match self {
            Self::Leaving | Self::HandingOver => true,
            Self::Ready | Self::Busy => false,
        }
    }
}

/// One shard's part of its owner's load.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HotShard {
    /// The shard.
    pub id: ShardId,
    /// Its load, in the unit of [`Report::load`].
    pub load: u64,
}

/// A call of a peer's own code for one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardCall {
    /// The target of a move loads the shard.
    Prepare,
    /// The owner begins to serve it.
    Start,
    /// The owner ends its work on it.
    Stop,
}

/// A shard for which a peer's own code has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardFailure {
    /// The shard.
    pub id: ShardId,
    /// The call that failed.
    pub call: ShardCall,
    /// The peer's message; at most [`FAILURE_CHARS_MAX`] characters.
    pub error: String,
}

/// The last failure of a key's own process. Each text has at most [`FAILURE_CHARS_MAX`] characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFailure {
    /// The key as text; empty for a secret key.
    pub key: String,
    /// The key's hash.
    pub hash: u64,
    /// The time from the failure to the heartbeat.
    pub age_ms: u64,
    /// The failure in the peer's words.
    pub reason: String,
    /// None if no process has exited.
    pub exit_code: Option<u32>,
    /// The last lines that the process printed, oldest first.
    pub last_lines: Vec<String>,
}

/// Requests, by the way in which they ended. A heartbeat has those of one process since its start.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct RequestCounts {
    /// The requests that have ended, except for the `keyless` ones.
    pub ended: u64,
    /// The part of `ended` that failed. It is the sum of the next four counts.
    pub failed: u64,
    /// The service sent a server's error, broke the connection, or did not respond in time.
    pub server_errors: u64,
    /// The client gave up before the response.
    pub abandoned: u64,
    /// Refused, because the request could not be delivered to the service of its key's owner.
    pub undelivered: u64,
    /// Refused, because the service had too many requests already.
    pub overloaded: u64,
    /// Refused, because the request had no key that could be read.
    pub keyless: u64,
    /// The recent 99th percentile of the time to a response, in microseconds.
    pub latency_p99_us: u32,
}

impl RequestCounts {
    /// Returns the sum of both counts, with the higher latency.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            latency_p99_us: self.latency_p99_us.max(other.latency_p99_us),
            ..self.combine(other, u64::saturating_add)
        }
    }

    /// Returns the rise of each count since an earlier time, with the present latency.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            ended: operation(self.ended, other.ended),
            failed: operation(self.failed, other.failed),
            server_errors: operation(self.server_errors, other.server_errors),
            abandoned: operation(self.abandoned, other.abandoned),
            undelivered: operation(self.undelivered, other.undelivered),
            overloaded: operation(self.overloaded, other.overloaded),
            keyless: operation(self.keyless, other.keyless),
            latency_p99_us: self.latency_p99_us,
        }
    }
}

/// The kind of an [`Obstacle`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObstacleKind {
    /// The peer's lease has expired.
    NoLease,
    /// It has not finished starting the shards.
    Starting,
    /// All requests for the shards fail or hang.
    Failing,
    /// It cannot connect to this peer.
    Unreachable(PeerId),
    /// A move waits for running work, and the shards are still served.
    Draining,
    /// A move waits, and new requests wait too.
    Holding,
    /// Its process or its service answers nothing, but may only be busy.
    Stalled,
    /// All requests for some key of each shard fail.
    KeyFailing,
}

/// Something that keeps clients from keys or delays a move, and that only a peer can see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// Its kind.
    pub kind: ObstacleKind,
    /// None for all namespaces.
    pub namespace: Option<NamespaceId>,
    /// Empty for all shards that the peer owns.
    pub shards: Vec<u32>,
    /// The time from its start to the heartbeat.
    pub age_ms: u64,
    /// Its whole length; none while it lasts.
    pub lasted_ms: Option<u64>,
    /// The peer's words; at most [`FAILURE_CHARS_MAX`] characters.
    pub detail: String,
}

/// The data that a peer reports with a heartbeat.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Report {
    /// Its condition.
    pub condition: Condition,
    /// Its capacity, in a unit of its choice.
    pub capacity: u64,
    /// Its load, in the same unit.
    pub load: u64,
    /// Its heaviest shards; at most [`HOTTEST_MAX`].
    pub hottest: Vec<HotShard>,
    /// At most [`TELEMETRY_MAX`] values.
    pub telemetry: BTreeMap<String, u64>,
    /// The revision of the peer's view of its shards.
    pub seen_revision: Revision,
    /// The epoch of that view; 0 without a view.
    pub seen_epoch: u64,
    /// The epoch of the lease under which it serves; 0 without one.
    pub lease_epoch: u64,
    /// The clusters that it can connect to.
    pub reachable_clusters: Vec<ClusterId>,
    /// The clusters that it cannot connect to.
    pub unreachable_clusters: Vec<ClusterId>,
    /// At most [`FAILURES_MAX`] shards that fail on it.
    pub failures: Vec<ShardFailure>,
    /// The result of [`RangeLoad::keep_valid`]. The leader moves it to [`super::HeartbeatState::ranges`].
    pub range_loads: Vec<RangeLoad>,
    /// None if the peer counts no requests.
    pub requests: Option<RequestCounts>,
    /// Its running and recent obstacles.
    pub obstacles: Vec<Obstacle>,
    /// The reason why its router cannot follow the mesh; empty if it can.
    pub stuck_map: String,
    /// At most [`KEY_FAILURES_MAX`] keys whose own process has failed lately.
    pub failed_keys: Vec<Arc<KeyFailure>>,
}
