//! Shard placement: pure functions of the members, the strategy and the previous map.
//!
//! A strategy orders the members by their distance from each shard. [`assign`] turns these preferences into a map with
//! bounded loads, and changes the previous map only as needed. All arithmetic uses integers, so every client computes
//! the same result. `tests/golden/strategies.txt` holds test vectors.

mod assign;
mod hash;
mod locality;
mod rendezvous;
mod ring;

pub use statemachine_rules::hash::{key_hash, shard_of, shard_of_hash};

pub use self::{
    assign::{Bounds, assign, assign_while},
    locality::Locality,
    rendezvous::Rendezvous,
    ring::Ring,
};

/// Maximum number of shards in a namespace.
pub const SHARDS_MAX: u32 = 65_536;

/// A peer that may hold shards, as strategies see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: String,
    /// Share of work relative to others, at least 1.
    pub weight: u32,
    /// Its region; may be empty.
    pub region: String,
    /// Its zone; may be empty.
    pub zone: String,
    /// True if it accepts new shards. Otherwise it only keeps the ones it has.
    pub accepts_shards: bool,
}

/// The part of a shard's placement that must not change.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Pinned {
    /// Owner and replicas may change.
    #[default]
    Nothing,
    /// Its owner.
    Owner,
    /// Its owner and its replicas.
    All,
}

/// The holders of each shard, as member indexes. `None` means that no member is eligible.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Map {
    /// One per shard.
    pub owners: Vec<Option<usize>>,
    /// The replicas of all shards, concatenated, with the same number per shard. Their order has no meaning.
    pub replicas: Vec<Option<usize>>,
    /// The pinning of each shard, which overrides load bounds. Used only in an input map. Shards beyond its length are
    /// not pinned.
    pub pinned: Vec<Pinned>,
}

/// A preference order of members for each shard. Clients compute it too (`tests/golden/strategies.txt`), so any change
/// of order needs a new strategy.
pub trait Strategy {
    /// Allowed deviation of a member from its share, in percent.
    const SLACK_PERCENT: u64;

    /// Returns a member's distance from a shard. The nearest member is preferred, and ties go to the lower index.
    fn distance(&self, shard: u64, member: usize) -> u64;

    /// Returns the number of members.
    fn members(&self) -> usize;

    /// Returns the nearest member that may take the shard.
    fn nearest(&self, shard: u64, is_allowed: impl Fn(usize) -> bool) -> Option<usize> {
        (0..self.members())
            .filter(|member| is_allowed(*member))
            .min_by_key(|member| self.distance(shard, *member))
    }

    /// Returns true if the member is a candidate for owning shards. If no candidate is left, all members are.
    fn owns(&self, _member: usize) -> bool {
        true
    }

    /// Returns true if the two members should not hold the same shard.
    fn conflict(&self, one: usize, other: usize) -> bool {
        one == other
    }
}

/// Returns the hash of a shard that strategies use.
#[must_use]
pub fn shard_seed(namespace: &str, shard: u32) -> u64 {
    hash::nth(hash::seed("meshkit.shard", namespace.as_bytes()), u64::from(shard))
}
