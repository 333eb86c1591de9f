//! A node's report of how long it has waited for its own machine.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The alarm of a [sick](Pace::is_sick) node. It is not replicated, because that node may be unable to apply it.
pub const SLOW: &str = "SLOW";

/// A wait of this length counts as a hang.
const HANG_MS: u64 = 2_000;
/// After a wait of this length, only a restart is likely to help.
const STUCK_MS: u64 = 10_000;

/// A part of a node that can hang or crawl. Each part can also delay the later ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Bottleneck {
    /// The process does not get to run.
    #[default]
    Processor,
    /// The log's writes.
    Disk,
    /// Committed entries are not applied.
    Apply,
    /// All threads that serve clients are blocked.
    Api,
}

/// The delays of a node in the last seconds. The default is a node without any.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Pace {
    /// The part that the times are of.
    pub bottleneck: Bottleneck,
    /// The total time for which that part was late.
    pub late_ms: u64,
    /// Its longest wait.
    pub longest_ms: u64,
    /// The age of its wait in progress.
    pub waiting_ms: u64,
    /// True if the part was late most of the time.
    pub is_slow: bool,
    /// True if the node is slow, and a majority of the voters is clearly faster. It then neither serves nor leads.
    pub is_outpaced: bool,
    /// True if the node has recently given up its leadership because it was slow.
    pub gave_way: bool,
}

impl Pace {
    /// Returns true if one wait has lasted so long that the node should be restarted.
    pub fn is_stuck(&self) -> bool {
        self.waiting_ms >= STUCK_MS
    }

    /// Returns true if the node is not ready, and has the alarm `SLOW`.
    pub fn is_sick(&self) -> bool {
        self.is_outpaced || self.is_stuck()
    }

    pub(crate) fn hangs(&self) -> bool {
        self.waiting_ms >= HANG_MS
    }

    /// Returns the longest recent write of the log, if writes were late.
    pub(crate) fn late_write(&self) -> Duration {
        let is_late = self.bottleneck == Bottleneck::Disk && self.late_ms > 0;
        Duration::from_millis(if is_late { self.longest_ms } else { 0 })
    }

    /// Returns true if a write of the log has been waiting for at least this long.
    pub(crate) fn has_waited_for_disk(&self, time: Duration) -> bool {
        self.bottleneck == Bottleneck::Disk && Duration::from_millis(self.waiting_ms) >= time
    }

    /// Returns true if the node's disk hangs while a majority works.
    pub(crate) fn has_hung_alone(&self) -> bool {
        self.is_outpaced && self.hangs() && self.bottleneck == Bottleneck::Disk
    }

    /// Returns true if `other` is slow, and this node is faster by more than equal machines differ.
    pub(crate) fn outpaces(&self, other: &Self) -> bool {
        let is_faster =
            self.late_ms.saturating_mul(3) < other.late_ms || self.longest_ms.saturating_mul(4) < other.longest_ms;
        other.is_slow && is_faster
    }
}

/// Describes the delay. The text follows a node's name and a colon.
impl fmt::Display for Pace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, ms) = (self.waiting_ms / 1_000, self.longest_ms);
        match (self.bottleneck, self.hangs()) {
            (Bottleneck::Processor, _) => write!(f, "it gets too little processor time, with pauses of up to {ms} ms"),
            (Bottleneck::Disk, true) => write!(f, "its disk has not finished a write for {seconds} s"),
            (Bottleneck::Disk, false) => write!(f, "its disk takes up to {ms} ms for a write"),
            (Bottleneck::Apply, true) => write!(f, "its apply loop has made no progress for {seconds} s"),
            (Bottleneck::Apply, false) => write!(f, "its apply loop takes up to {ms} ms for a step"),
            (Bottleneck::Api, _) => write!(f, "its API threads are blocked for up to {ms} ms"),
        }
    }
}
