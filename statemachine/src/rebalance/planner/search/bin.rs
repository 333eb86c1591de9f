//! One peer's shards and load while the search moves them.

use super::problem::{Mobility, Peer, Shard, margin, ratio};

/// A peer with more than this percentage of its load in one oversized shard keeps its other shards.
pub const HOT_SHARD_PERCENT: u64 = 90;
/// The fullness of a peer whose load equals its share.
pub const FULL: u64 = 1 << 24;

/// A shard, ordered by load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    pub load: u64,
    pub shard: usize,
}

/// A peer after the moves so far.
#[derive(Debug, Clone, Default)]
pub struct Bin {
    /// True if the search tries to settle it.
    pub due: bool,
    pub share: u64,
    /// The lower edge of its band.
    pub low: u64,
    /// The upper edge of its band.
    pub high: u64,
    pub load: u64,
    /// Its load before the first move.
    pub start_load: u64,
    pub count: u64,
    /// The shards that may still leave, lightest first. Shards that arrive are not added, so none moves twice.
    pub movable: Vec<Item>,
    pub pinned: Vec<Item>,
    /// The load of the shards that are pinned or have arrived, and of those that the peer only reads.
    pub fixed_load: u64,
    /// The load of the heaviest of these.
    heaviest_fixed: u64,
    /// The heaviest isolated key that it started with, until that leaves.
    isolated: Option<Item>,
    /// The number of its shards per group, in order of group.
    group_counts: Vec<(usize, u64)>,
}

impl Bin {
    pub fn new(peer: &Peer, band_percent: u64) -> Self {
        let width = margin(peer.share, band_percent);
        Self {
            due: peer.due,
            share: peer.share,
            low: peer.share.saturating_sub(width),
            high: peer.share.saturating_add(width),
            load: peer.reader_load,
            start_load: peer.reader_load,
            fixed_load: peer.reader_load,
            ..Self::default()
        }
    }

    /// Adds a shard that the peer starts with. The caller adds them in order of group, and sorts `movable` afterwards.
    pub fn add_initial(&mut self, index: usize, shard: &Shard) {
        let item = Item {
            load: shard.load,
            shard: index,
        };
        if shard.mobility == Mobility::Pinned {
            self.pinned.push(item);
            self.fixed_load += item.load;
            self.heaviest_fixed = self.heaviest_fixed.max(item.load);
        } else {
            self.movable.push(item);
        }
        self.isolated = self.isolated.max(shard.is_isolated.then_some(item));
        self.load += item.load;
        self.start_load = self.load;
        self.count += 1;
        match self.group_counts.last_mut() {
            Some((group, count)) if *group == shard.group => *count += 1,
            _ => self.group_counts.push((shard.group, 1)),
        }
    }

    pub fn remove(&mut self, item: Item, group: usize) {
        if let Ok(position) = self.movable.binary_search(&item) {
            self.movable.remove(position);
        }
        self.isolated.take_if(|isolated| *isolated == item);
        self.load -= item.load;
        self.count -= 1;
        if let Ok(position) = self.find_group(group) {
            self.group_counts[position].1 -= 1;
        }
    }

    pub fn receive(&mut self, item: Item, group: usize) {
        self.fixed_load += item.load;
        self.heaviest_fixed = self.heaviest_fixed.max(item.load);
        self.load += item.load;
        self.count += 1;
        match self.find_group(group) {
            Ok(position) => self.group_counts[position].1 += 1,
            Err(position) => self.group_counts.insert(position, (group, 1)),
        }
    }

    fn find_group(&self, group: usize) -> Result<usize, usize> {
        self.group_counts.binary_search_by_key(&group, |(group, _)| *group)
    }

    pub fn count_in(&self, group: usize) -> u64 {
        self.find_group(group)
            .map_or(0, |position| self.group_counts[position].1)
    }

    /// Returns a load relative to the share, in units of 1 / [`FULL`].
    pub fn fullness_at(&self, load: u64) -> u64 {
        ratio(load, FULL, self.share)
    }

    pub fn fullness(&self) -> u64 {
        self.fullness_at(self.load)
    }

    /// Returns a load's distance from the band: the peer's term of the objective.
    pub fn outside_at(&self, load: u64) -> u64 {
        load.saturating_sub(self.high) + self.low.saturating_sub(load)
    }

    pub fn outside(&self) -> u64 {
        self.outside_at(self.load)
    }

    /// Returns the distance from the band that counts against the plan: all of a due peer's, and any increase of
    /// another's.
    pub fn unsettled(&self) -> u64 {
        let excused = if self.due { 0 } else { self.outside_at(self.start_load) };
        self.outside().saturating_sub(excused)
    }

    /// Returns the load above the band.
    pub fn excess(&self) -> u64 {
        self.load.saturating_sub(self.high)
    }

    /// Returns the load that is missing to the band.
    pub fn deficit(&self) -> u64 {
        self.low.saturating_sub(self.load)
    }

    /// Returns the load that the peer can take without rising above its band.
    pub fn room(&self) -> u64 {
        self.high.saturating_sub(self.load)
    }

    /// Returns the load that the peer can give without falling below its band.
    pub fn spare(&self) -> u64 {
        self.load.saturating_sub(self.low)
    }

    pub fn heaviest(&self) -> u64 {
        self.heaviest_fixed.max(self.movable.last().map_or(0, |item| item.load))
    }

    /// Returns true if one shard is nearly all of the load and exceeds the band by itself.
    pub fn is_dominated(&self) -> bool {
        let heaviest = self.heaviest();
        heaviest > self.high && heaviest > ratio(self.load, HOT_SHARD_PERCENT, 100)
    }

    /// Returns true if an isolated key exceeds the band by itself. The other shards should leave, for their keys' sake.
    pub fn has_hot_key(&self) -> bool {
        self.isolated.is_some_and(|item| item.load > self.high)
    }

    /// Returns the shards that may leave and whose load is within `min..=max`, lightest first.
    /// Shards without load, and light shards beside a dominating one, are left out: moving them relieves nothing.
    pub fn movable_in(&self, min: u64, max: u64) -> &[Item] {
        let keeps_light_shards = self.is_dominated() && !self.has_hot_key();
        let min = min.max(if keeps_light_shards { self.heaviest() } else { 1 });
        let rest = &self.movable[self.movable.partition_point(|item| item.load < min)..];
        &rest[..rest.partition_point(|item| item.load <= max)]
    }
}
