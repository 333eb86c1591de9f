//! The recent reports that a process was killed before it had saved its changes.

use serde::{Deserialize, Serialize};

use super::Meta;
use crate::{Hash, NamespaceId, PeerId};

/// A namespace's recent reports, for the status. They outlast their peers.
///
/// Each report changes this record, so the record's history leads to the [`crate::Event::UnsavedReported`] with its ranges.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsaved {
    /// The namespace.
    pub namespace: NamespaceId,
    /// One entry for each peer, the newest last.
    pub peers: Vec<UnsavedOnPeer>,
    /// The record's version and timestamps.
    pub meta: Meta,
}

/// One peer's recent reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsavedOnPeer {
    /// The peer.
    pub peer: PeerId,
    /// The leader's wall clock at the last report, in ms since 1970.
    pub at_wall_ms: u64,
    /// The lowest numbers of the shards that the reports cover, in order.
    pub shards: Vec<u32>,
    /// True if the reports cover more shards than those.
    pub has_more_shards: bool,
    /// The reason in the last report.
    pub detail: String,
    /// The hash of the last report, by which a repetition is recognised.
    pub report: Hash,
}

impl Unsaved {
    /// Maximum number of peers in the record. The oldest entry makes room for a new one.
    pub const PEERS_MAX: usize = 32;
    /// Maximum number of shards that an entry names.
    pub const SHARDS_MAX: usize = 16;
    /// The time for which a report is recent, in ms.
    pub const RECENT_MS: u64 = 3_600_000;

    /// Returns the entries that are recent at a wall time, the newest last.
    pub fn recent(&self, wall_ms: u64) -> impl DoubleEndedIterator<Item = &UnsavedOnPeer> {
        let is_recent = move |entry: &&UnsavedOnPeer| wall_ms.abs_diff(entry.at_wall_ms) < Self::RECENT_MS;
        self.peers.iter().filter(is_recent)
    }
}
