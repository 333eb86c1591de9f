//! Counts the reports in a row in which a shard was heavy, so that one spike changes nothing.

use std::{cmp::Reverse, collections::BTreeMap};

use super::scan::{SPLIT_PERCENT, Scan};
use crate::{
    Position,
    record::{HashRange, Shard},
};

/// A key that repeats among the octiles is hot from this percentage of a share.
const HOT_KEY_PERCENT: u64 = SPLIT_PERCENT / 2;

/// The latest reports about one heavy shard.
#[derive(Debug, Clone)]
pub struct Streak {
    /// The last change of the shard's record. Reports from before it describe another shard, owner or set of readers.
    changed: Position,
    reported_ms: u64,
    pub reports: u32,
    /// The latest octiles, rounded down to possible cuts.
    pub octiles: Option<[u64; 7]>,
    /// The hot keys in the latest report, and in the one before it. Each is the first hash of its bucket.
    pub hot_keys: Vec<u64>,
    pub earlier_hot_keys: Vec<u64>,
}

/// The streaks of one namespace, by shard number.
#[derive(Debug, Default, Clone)]
pub struct Streaks(BTreeMap<u32, Streak>);

impl Streaks {
    pub fn update(&mut self, scan: &Scan<'_>) {
        let mut earlier = std::mem::take(&mut self.0);
        let limit = scan.recent.part(SPLIT_PERCENT);
        for (_, shard) in scan.shards.iter().filter(|(_, shard)| scan.recent.load(shard) > limit) {
            let index = shard.id.index;
            let earlier = earlier
                .remove(&index)
                .filter(|streak| streak.changed == shard.meta.changed);
            self.0.extend(next(scan, shard, earlier).map(|streak| (index, streak)));
        }
    }

    /// Returns the shards that were heavy in at least this many reports, heaviest first.
    pub fn of_length<'a>(&self, scan: &Scan<'a>, reports: u32) -> Vec<(HashRange, &'a Shard, &Streak)> {
        let shards = scan.shards.iter();
        let heavy = shards.filter_map(|&(range, shard)| Some((range, shard, self.0.get(&shard.id.index)?)));
        let mut heavy = Vec::from_iter(heavy.filter(|(_, _, streak)| streak.reports >= reports));
        heavy.sort_by_key(|(_, shard, _)| Reverse(scan.recent.load(shard)));
        heavy
    }
}

/// Continues a streak with the owner's latest report. Returns `None` if that does not list the shard.
fn next(scan: &Scan<'_>, shard: &Shard, earlier: Option<Streak>) -> Option<Streak> {
    let ranges = scan.input.reports.get(shard.owner.as_ref()?)?.ranges.as_ref()?;
    let entry = ranges.entry(shard)?;
    if earlier
        .as_ref()
        .is_some_and(|streak| streak.reported_ms == ranges.at_ms)
    {
        return earlier;
    }
    let to_cut = |hash| HashRange::bucket_of(hash, scan.elastic.cut_bits).first;
    let octiles = entry.octiles.map(|octiles| octiles.map(to_cut));
    let (load, limit) = (scan.recent.load(shard), scan.recent.part(HOT_KEY_PERCENT));
    let runs = octiles.iter().flat_map(|octiles| octiles.chunk_by(PartialEq::eq));
    let hot = runs.filter(|run| run.len() > 1 && load * run.len() as u64 / 8 >= limit);
    let hot_keys = hot.map(|run| run[0]).collect();
    let (reports, earlier_hot_keys) = earlier.map_or((0, Vec::new()), |streak| (streak.reports, streak.hot_keys));
    Some(Streak {
        changed: shard.meta.changed,
        reported_ms: ranges.at_ms,
        reports: reports.saturating_add(1),
        octiles,
        hot_keys,
        earlier_hot_keys,
    })
}
