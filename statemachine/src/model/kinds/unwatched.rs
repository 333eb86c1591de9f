//! The period around a change of leader, in which outages may have gone unrecorded. Since feature level 6.

use serde::{Deserialize, Serialize};

use super::Meta;

/// The times of one unwatched period. They are the leaders' wall clocks, in ms since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnwatchedPeriod {
    /// Its start. That precedes the loss of the leader, which may not have recorded its last observations.
    pub since_ms: u64,
    /// The first sign that the leader was lost.
    pub lost_ms: u64,
    /// Its end; none while the new leader still waits to hear the owners.
    pub until_ms: Option<u64>,
}

/// The mesh's latest unwatched period. The record's history has the earlier ones. Nothing but reports depends on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unwatched {
    /// The period.
    pub period: UnwatchedPeriod,
    /// The record's version and timestamps.
    pub meta: Meta,
}

impl Unwatched {
    /// The id of the only record.
    pub const ID: &'static str = "mesh";
    /// The feature level from which the periods are replicated.
    pub(crate) const LEVEL: u32 = 6;
}
