//! The data that a peer sends with a heartbeat.

use std::collections::BTreeMap;

pub use statemachine_rules::{FAILURE_CHARS_MAX, FAILURES_MAX, HOTTEST_MAX};

use super::ranges::RangeLoad;
use crate::{ClusterId, Revision, record::ShardId};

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
    /// The clusters that it can connect to.
    pub reachable_clusters: Vec<ClusterId>,
    /// The clusters that it cannot connect to.
    pub unreachable_clusters: Vec<ClusterId>,
    /// At most [`FAILURES_MAX`] shards that fail on it.
    pub failures: Vec<ShardFailure>,
    /// The result of [`RangeLoad::keep_valid`]. The leader moves it to [`super::HeartbeatState::ranges`].
    pub range_loads: Vec<RangeLoad>,
}
