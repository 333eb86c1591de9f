//! Version negotiation of the node-to-node protocol.
//!
//! A hello offers a range: the lowest version in its message, the highest as the id of its frame. The welcome names the
//! highest common version.

use serde::{Deserialize, Serialize};

/// A range of protocol versions, both ends included.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Versions {
    pub lowest: u32,
    pub highest: u32,
}

/// The versions that this program supports.
pub(crate) const SUPPORTED: Versions = Versions { lowest: 3, highest: 3 };

impl Versions {
    /// Returns the range that a hello offers.
    pub(crate) fn offered(protocol: u32, frame_id: u64) -> Self {
        let highest = u32::try_from(frame_id).unwrap_or(u32::MAX);
        Self {
            lowest: protocol,
            highest: highest.max(protocol),
        }
    }

    /// Returns the highest version in both ranges.
    pub(crate) fn negotiate(self, other: Self) -> Option<u32> {
        let highest = self.highest.min(other.highest);
        (highest >= self.lowest.max(other.lowest)).then_some(highest)
    }

    pub(crate) fn contains(self, version: u32) -> bool {
        (self.lowest..=self.highest).contains(&version)
    }
}

impl std::fmt::Display for Versions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.lowest == self.highest {
            true => write!(f, "version {}", self.lowest),
            false => write!(f, "versions {} to {}", self.lowest, self.highest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn highest_common_version_is_agreed_on() {
        let offered = Versions::offered;
        for (ours, theirs, agreed) in [
            (SUPPORTED, offered(1, 0), None),
            (SUPPORTED, offered(1, 2), None),
            (SUPPORTED, offered(1, 3), Some(3)),
            (SUPPORTED, offered(1, 9), Some(3)),
            (SUPPORTED, offered(2, u64::MAX), Some(3)),
            (SUPPORTED, offered(4, 9), None),
            (offered(3, 5), offered(4, 9), Some(5)),
        ] {
            assert_eq!(ours.negotiate(theirs), agreed, "{ours}, {theirs}");
            assert_eq!(theirs.negotiate(ours), agreed, "{theirs}, {ours}");
        }
    }
}
