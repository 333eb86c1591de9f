//! Node alarms, replicated to the whole cluster.

use serde::{Deserialize, Serialize};

/// The kind of problem that a node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum AlarmKind {
    /// The disk is nearly full. The node accepts no mutations from clients and does not lead.
    NoSpace = 1,
    /// The state differs from the other nodes'. The node does not serve, vote or lead.
    Corrupt = 2,
    /// The clock is too far from the other nodes'. The node does not lead.
    Clock = 3,
}

impl AlarmKind {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::NoSpace, Self::Corrupt, Self::Clock];

    /// Returns the alarm's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
            Self::Clock => "CLOCK",
        }
    }

    /// Parses an alarm's name, ignoring case.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.as_str().eq_ignore_ascii_case(word))
    }
}

/// An active alarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// One line with the measured value and the limit.
    pub detail: String,
    /// The leader's wall clock when the alarm was raised, in ms since 1970.
    pub since_wall_ms: u64,
}
