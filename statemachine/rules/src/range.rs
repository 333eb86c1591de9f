//! Ranges of key hashes. Every shard is one: an elastic shard stores its range, and a fixed shard's follows from its number.

use std::fmt;

/// An inclusive range of key hashes. It is never empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HashRange {
    /// The lowest hash.
    pub first: u64,
    /// The highest hash.
    pub last: u64,
}

impl HashRange {
    /// Every hash.
    pub const ALL: Self = Self {
        first: 0,
        last: u64::MAX,
    };

    /// Returns the hashes that [`shard_of`](crate::hash::shard_of) maps to shard `index` of `shards`, if there is such a shard.
    #[must_use]
    pub fn of_fixed(index: u32, shards: u32) -> Option<Self> {
        let start = |index: u32| (u128::from(index) << 64).div_ceil(u128::from(shards));
        (index < shards).then(|| Self {
            first: start(index) as u64,
            last: (start(index + 1) - 1) as u64,
        })
    }

    /// Reads two bounds as [`parse_hash`] does. Returns `None` if one is invalid, or if they are out of order.
    #[must_use]
    pub fn parse(first: &str, last: &str) -> Option<Self> {
        let (first, last) = (parse_hash(first)?, parse_hash(last)?);
        (first <= last).then_some(Self { first, last })
    }

    /// Returns true if the hash is in the range.
    #[must_use]
    pub const fn contains(self, hash: u64) -> bool {
        self.first <= hash && hash <= self.last
    }

    /// Returns true if the ranges share a hash.
    #[must_use]
    pub const fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// Returns true if `next` begins right after this range.
    #[must_use]
    pub fn precedes(self, next: Self) -> bool {
        self.last.checked_add(1) == Some(next.first)
    }

    /// Returns the number of hashes, 1 to 2^64.
    #[must_use]
    pub fn width(self) -> u128 {
        u128::from(self.last - self.first) + 1
    }

    /// Returns the narrowest range around a hash that cuts within the top `cut_bits` bits can make.
    #[must_use]
    pub fn bucket_of(hash: u64, cut_bits: u32) -> Self {
        let low = u64::MAX.checked_shr(cut_bits).unwrap_or(0);
        Self {
            first: hash & !low,
            last: hash | low,
        }
    }

    /// Returns the cuts that give the bucket of a hash in this range a shard of its own; none if it has one.
    /// A cut is the first hash of a new shard.
    #[must_use]
    pub fn cuts_around(self, hash: u64, cut_bits: u32) -> Vec<u64> {
        let bucket = Self::bucket_of(hash, cut_bits);
        let before = (self.first < bucket.first).then_some(bucket.first);
        let after = (bucket.last < self.last).then(|| bucket.last + 1);
        before.into_iter().chain(after).collect()
    }

    /// Returns the cut in the middle, or `None` if the range is a single bucket.
    #[must_use]
    pub fn middle_cut(self, cut_bits: u32) -> Option<u64> {
        let cut = Self::bucket_of(self.first + (self.width() / 2) as u64, cut_bits).first;
        (cut > self.first).then_some(cut)
    }
}

impl fmt::Display for HashRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", format_hash(self.first), format_hash(self.last))
    }
}

/// Writes a hash as 16 lowercase hex digits.
#[must_use]
pub fn format_hash(hash: u64) -> String {
    format!("{hash:016x}")
}

/// Reads a hash of exactly 16 hex digits, in either case.
#[must_use]
pub fn parse_hash(text: &str) -> Option<u64> {
    let is_hex = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    u64::from_str_radix(text, 16).ok().filter(|_| is_hex)
}
