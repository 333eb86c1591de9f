//! The search's input and output. Peers, groups and shards are indexes, and all loads of a pool share one unit.

use std::ops::Range;

/// A peer.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// Shards move only between peers of one pool. A peer without a pool neither gives nor takes.
    pub pool: Option<usize>,
    /// Its failure domain, if it has one.
    pub zone: Option<usize>,
    /// Its fair share of the pool's load.
    pub share: u64,
    /// Its load from shards that it does not own.
    pub reader_load: u64,
    /// The number of shards at which it takes no more.
    pub count_max: u64,
    /// True if it may receive shards.
    pub accepts_shards: bool,
    /// True if the plan is made for it.
    pub due: bool,
}

/// The rules for the shards of one namespace.
#[derive(Debug, Clone, Default)]
pub struct Group {
    /// Its index in [`Problem::owner_sets`].
    pub owner_set: usize,
    /// Its shards move only for a peer that starts farther than this from its share, in percent.
    pub trigger_percent: u64,
    /// Its shards move only while that peer is farther than this from its share, in percent.
    pub band_percent: u64,
    /// Maximum number of its shards that move.
    pub moves_max: u64,
    /// Maximum number of its shards that move only to make room, as the lighter half of a swap.
    pub extra_moves_max: u64,
}

/// A shard's freedom to move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mobility {
    /// It may move.
    Free,
    /// It moves only if no free shard of its owner does as well.
    Reluctant,
    /// It stays.
    Pinned,
}

/// A shard that has an owner.
#[derive(Debug, Clone)]
pub struct Shard {
    /// Its load.
    pub load: u64,
    /// Its owner.
    pub owner: usize,
    /// Its namespace.
    pub group: usize,
    /// The holders of its copies, as a range of [`Problem::copies`].
    pub copies: Range<usize>,
    /// Its freedom to move.
    pub mobility: Mobility,
    /// True if it holds one isolated key, so that no split can divide its load.
    pub is_isolated: bool,
}

/// An assignment of shards to peers, and the rules for changing it.
#[derive(Debug, Clone, Default)]
pub struct Problem {
    /// All peers. Ties break by index.
    pub peers: Vec<Peer>,
    /// All namespaces.
    pub groups: Vec<Group>,
    /// All shards, in order of group. Ties break by index.
    pub shards: Vec<Shard>,
    /// The holders of all copies.
    pub copies: Vec<usize>,
    /// Distinct sets of eligible owners, each with one flag per peer.
    pub owner_sets: Vec<Vec<bool>>,
    /// True if due peers are filled to their share, false if they are brought into their band.
    pub fills: bool,
    /// True if any peer that is outside its band after the moves for the due peers becomes due too.
    pub settles_all: bool,
    /// Half the width of the band, in percent of the share.
    pub band_percent: u64,
    /// The distance from its share at which a peer would become due, in percent.
    pub trigger_percent: u64,
    /// Minimum gain of a move, in thousandths of its source's share.
    pub gain_permille: u64,
    /// Maximum number of moves.
    pub moves_max: usize,
}

impl Problem {
    /// Returns the holders of a shard's copies.
    pub fn copies_of(&self, shard: usize) -> &[usize] {
        &self.copies[self.shards[shard].copies.clone()]
    }
}

/// The reason for a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The source is above its band.
    Relieve,
    /// The target is below its band.
    Feed,
    /// The target is a newcomer.
    Fill,
    /// The heavier half of a swap. The lighter half is the next move.
    SwapOut,
    /// The lighter half of a swap.
    SwapBack,
}

/// A move of a shard away from its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    /// The shard.
    pub shard: usize,
    /// Its next owner.
    pub to: usize,
    /// The reason for the move.
    pub reason: Reason,
}

/// The reason why a peer stays outside its band. If several apply, the first in this order is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// The peer is below its band and takes no shards.
    TakesNothing,
    /// One shard carries this much of the peer's load and fits nowhere.
    HotShard { percent: u64 },
    /// The plan is full.
    PlanFull { moves: usize },
    /// The group has used up its moves.
    GroupFull { group: usize, moves: u64 },
    /// The group tolerates the peer's distance from its share. Both are in percent.
    Tolerated { group: usize, distance: u64, limit: u64 },
    /// The target owns as many shards as it may.
    CountMax { target: usize, count: u64 },
    /// A shard that would help is pinned.
    Pinned { shard: usize },
    /// A swap would help, but the group has used up its extra moves.
    ExtraMoves { group: usize },
    /// The target is in the zone of a copy.
    Zone,
    /// The best move gains too little. Both are in thousandths of the source's share.
    Gain { permille: u64, limit: u64 },
    /// The target may not own the group's shards.
    Ineligible { group: usize, target: usize },
    /// The lightest shard would leave one end of the move at this percentage of its share.
    NoRoom { percent: u64 },
    /// No peer can give to the peer or take from it.
    NoPartner,
    /// The peer is not due, because its distance from its share is below the trigger. The distance is in percent.
    BelowTrigger { distance: u64 },
}

/// The result of a search.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Solution {
    /// The moves, in order of execution.
    pub moves: Vec<Move>,
    /// The due peers that stay outside their band, farthest first, each with its obstacles in order.
    pub stuck: Vec<(usize, Vec<Obstacle>)>,
}

/// Returns `value * numerator / denominator`, rounded down and saturating. A denominator of 0 counts as 1.
pub fn ratio(value: u64, numerator: u64, denominator: u64) -> u64 {
    let quotient = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(quotient).unwrap_or(u64::MAX)
}

/// Returns true if a load is farther from a share than `percent` of that share.
pub fn is_beyond(load: u64, share: u64, percent: u64) -> bool {
    load.abs_diff(share) > margin(share, percent)
}

/// Returns `percent` of a share. A little is added, so that rounding cannot put a peer at exactly 110 % outside its band.
pub fn margin(share: u64, percent: u64) -> u64 {
    ratio(share, 1_000 * percent + 1, 100_000)
}
