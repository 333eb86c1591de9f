//! Newtype ids. Each parses from text, and rejects invalid input with a reason.
//!
//! An id of up to 23 bytes is stored inline, so a search or a pass over many peers follows no pointer for it.

use std::{borrow::Borrow, fmt, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize};
use smol_str::SmolStr;

/// Maximum length of an id, in bytes.
pub const ID_BYTES_MAX: usize = 64;

/// The error for text that is not a valid id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{shown}` is not a valid id: 1 to 64 characters of a-z, 0-9, `.`, `_`, `-`, starting and ending with a letter or digit"
)]
pub struct InvalidId {
    shown: String,
}

impl InvalidId {
    fn new(text: &str) -> Self {
        // Bounded and printable, because it is echoed to the caller and to logs.
        let shown = text.chars().take(80).flat_map(char::escape_default).collect();
        Self { shown }
    }
}

/// Checks `[a-z0-9]([a-z0-9._-]{0,62}[a-z0-9])?`.
pub(crate) fn check(text: &str) -> Result<(), InvalidId> {
    let bytes = text.as_bytes();
    let edge = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let inner = |b: u8| edge(b) || matches!(b, b'.' | b'_' | b'-');
    match (bytes.first(), bytes.last()) {
        (Some(&first), Some(&last))
            if bytes.len() <= ID_BYTES_MAX && edge(first) && edge(last) && bytes.iter().all(|&b| inner(b)) =>
        {
            Ok(())
        }
        _ => Err(InvalidId::new(text)),
    }
}

macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
        pub struct $name(SmolStr);

        impl $name {
            /// Parses an id.
            ///
            /// # Errors
            /// The text is not a valid id.
            pub fn new(text: &str) -> Result<Self, InvalidId> {
                check(text)?;
                Ok(Self(text.into()))
            }

            /// Returns the id as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", &*self.0)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;
            fn from_str(text: &str) -> Result<Self, InvalidId> {
                Self::new(text)
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        // Decoding validates the id again, because bytes from disk or the network are untrusted.
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                Self::new(&text).map_err(serde::de::Error::custom)
            }
        }
    };
}

text_id! {
    /// A mesh: all clusters that share one history.
    MeshId
}
text_id! {
    /// A cluster: one Raft group in one region.
    ClusterId
}
text_id! {
    /// A peer: a data-plane member of the mesh.
    PeerId
}
text_id! {
    /// An operation: long-running work that is persisted and can be watched and cancelled.
    OperationId
}

text_id! {
    /// A namespace: a set of keys that is split into shards.
    NamespaceId
}
text_id! {
    /// A request that was staged for approval.
    ApprovalId
}
text_id! {
    /// A service: the processes that join with one shared credential.
    ServiceId
}
text_id! {
    /// A rebalance plan.
    PlanId
}

impl PlanId {
    const PREFIX: &str = "rp-";

    /// Returns the id of a plan that is made at a position: unique across timelines, and sorted by revision.
    #[must_use]
    pub fn at(position: crate::Position) -> Self {
        let short = position.timeline.0 >> 104;
        Self(format!("{}{:012}-{short:06x}", Self::PREFIX, position.revision.0).into())
    }
}

impl ApprovalId {
    /// Names a plan in the refusal of an approver. A plan is its own request for approval.
    pub(crate) fn of_plan(plan: &PlanId) -> Self {
        Self(plan.0.clone())
    }

    /// Returns the group of CLI commands that show and decide the request.
    pub(crate) fn cli_group(&self) -> &'static str {
        match self.0.starts_with(PlanId::PREFIX) {
            true => "mesh shards rebalance",
            false => "mesh approvals",
        }
    }

    /// Returns the id of a request staged at a position: unique across timelines, and sorted by revision.
    #[must_use]
    pub fn at(position: crate::Position) -> Self {
        let short = position.timeline.0 >> 104;
        Self(format!("ap-{:012}-{short:06x}", position.revision.0).into())
    }
}

impl OperationId {
    /// Returns the id of an operation created at a position: unique across timelines, and sorted by revision.
    #[must_use]
    pub fn at(position: crate::Position) -> Self {
        let short = position.timeline.0 >> 104;
        Self(format!("op-{:012}-{short:06x}", position.revision.0).into())
    }

    /// Returns the id of the n-th of several operations created at one position.
    #[must_use]
    pub fn nth(position: crate::Position, n: usize) -> Self {
        let first = Self::at(position);
        Self(format!("{first}-{n:03}").into())
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = std::num::ParseIntError;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }
    };
}

number! {
    /// One `meshkit-node` process; unique within its cluster, from 1.
    NodeId
}
number! {
    /// A command's sequence number in the mesh's history; unique within a timeline, from 1.
    Revision
}
number! {
    /// The mesh's fencing epoch. It only increases.
    Epoch
}

impl Revision {
    /// Returns the next revision.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// The 128-bit id of a timeline. It is random, except that its lowest 48 bits may state a lease.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TimelineId(pub u128);

impl TimelineId {
    /// The 32 bits that precede a lease of 16 bits.
    const LEASE_TAG: u128 = 0x1ea5_e0ff;

    /// Returns an id which states that the history that its timeline cuts off may have granted leases of `lease_ms`.
    ///
    /// Every feature level stores and replicates the id, and apply does not interpret it.
    #[must_use]
    pub fn with_lost_lease(self, lease_ms: u64) -> Self {
        let lease = u16::try_from(lease_ms).unwrap_or(u16::MAX);
        Self(self.0 >> 48 << 48 | Self::LEASE_TAG << 16 | u128::from(lease))
    }

    /// Returns the lease that the id states, in ms.
    #[must_use]
    pub fn lost_lease_ms(self) -> Option<u64> {
        let lease_ms = u64::try_from(self.0 & 0xffff).ok()?;
        (self.0 >> 16 & 0xffff_ffff == Self::LEASE_TAG).then_some(lease_ms)
    }
}

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A 256-bit hash, shown as 64 hex digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Hash(pub [u8; 32]);

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Every line of the audit files has a hash, and formatting it byte by byte is slow.
        let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
        let digits = self.0.map(|byte| [digit(byte >> 4), digit(byte & 15)]);
        f.write_str(str::from_utf8(digits.as_flattened()).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Hash {
    /// Parses 64 hex digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() != 64 || !text.is_ascii() {
            return None;
        }
        let mut bytes = [0; 32];
        for (at, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok()?;
        }
        Some(Self(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_syntax_is_validated() {
        for good in ["a", "p1", "a.b-c_d9", &"x".repeat(64)] {
            assert_eq!(PeerId::new(good).unwrap().as_str(), good);
        }
        for bad in [
            "",
            "A",
            "-a",
            "a-",
            ".",
            "a b",
            "a:b",
            "a/b",
            "ä",
            &"x".repeat(65),
            "a\n",
        ] {
            assert!(PeerId::new(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn decoding_refuses_a_malformed_id() {
        use crate::codec::{self, Format};
        let bytes = codec::encode(Format::Record, "NOT AN ID");
        assert!(codec::decode::<PeerId>(Format::Record, &bytes).is_err());
    }

    #[test]
    fn hash_round_trips_through_hex() {
        let hash = Hash([0xa5; 32]);
        assert_eq!(Hash::parse(&hash.to_string()), Some(hash));
        assert_eq!(Hash::parse("zz"), None);
        assert_eq!(Hash::parse(&"g".repeat(64)), None);
    }
}
