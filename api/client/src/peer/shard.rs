//! A shard as a range of key hashes.

use std::{fmt, sync::Arc};

use proto::v1;
use statemachine_rules::{hash::key_hash, range::HashRange};

use super::ShardKey;

/// A shard and its key hashes. An elastic namespace reuses numbers, so only both together identify a shard.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Shard {
    /// Its namespace and number.
    pub key: ShardKey,
    /// The hashes of its keys.
    pub range: HashRange,
    is_elastic: bool,
}

/// A range of hashes in a namespace.
pub(super) type Span<'a> = (&'a Arc<str>, HashRange);

impl Shard {
    /// Creates a shard of a namespace with `count` shards. If `count` does not cover its number, it gets a single hash.
    pub fn fixed(key: ShardKey, count: u32) -> Self {
        Self {
            range: HashRange::of_fixed(key.shard, count).unwrap_or(point(key.shard)),
            key,
            is_elastic: false,
        }
    }

    /// Creates a shard of an elastic namespace.
    pub fn elastic(key: ShardKey, range: HashRange) -> Self {
        Self {
            key,
            range,
            is_elastic: true,
        }
    }

    /// Returns the shard that a record describes; `None` if its range is invalid.
    pub(super) fn of_record(key: ShardKey, record: &v1::Shard) -> Option<Self> {
        Some(match &record.range {
            Some(range) => Self::elastic(key, HashRange::parse(&range.first, &range.last)?),
            None => Self::fixed(key, record.shard_count),
        })
    }

    /// Returns true if the key belongs to this shard.
    pub fn contains(&self, key: impl AsRef<[u8]>) -> bool {
        self.range.contains(key_hash(key.as_ref()))
    }

    /// Returns true if the shard may be split or merged.
    pub fn is_elastic(&self) -> bool {
        self.is_elastic
    }

    /// Returns the hashes of the shard's keys.
    pub(super) fn hashes(&self) -> Span<'_> {
        (&self.key.namespace, self.range)
    }

    /// Returns the span by which work on two shards is compared.
    ///
    /// A fixed shard's number stands for its hashes, because the records of a deleted namespace lack the count.
    pub(super) fn extent(&self) -> Span<'_> {
        match self.is_elastic {
            true => self.hashes(),
            false => (&self.key.namespace, point(self.key.shard)),
        }
    }

    /// Returns true if the extents share a hash.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.key.namespace == other.key.namespace && self.extent().1.overlaps(other.extent().1)
    }

    /// Returns true if `next` begins right after this shard.
    pub(super) fn precedes(&self, next: &Self) -> bool {
        self.key.namespace == next.key.namespace && self.range.precedes(next.range)
    }

    /// Returns true if both have the same number and extent.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        (self.key.shard, self.is_elastic, self.extent()) == (other.key.shard, other.is_elastic, other.extent())
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key.fmt(f)
    }
}

fn point(number: u32) -> HashRange {
    let (first, last) = (number.into(), number.into());
    HashRange { first, last }
}
