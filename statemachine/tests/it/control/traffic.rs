//! Load over key hashes, and the reports that the SDK makes of it.

use std::{cmp::Reverse, collections::BTreeMap};

use meshkit_statemachine::{
    MeshState, PeerId,
    presence::{RANGE_OCTILES_MAX, RangeLoad},
    record::{HashRange, Shard},
};

/// The keys of an elastic namespace.
#[derive(Debug, Default, Clone)]
pub struct Traffic {
    /// In order of hash: each key's hash, and the load of all keys up to it.
    sums: Vec<(u64, u64)>,
    /// The part of every key's load that is reads.
    pub read_percent: u64,
    /// The load and the octiles of the ranges that were reported.
    cache: BTreeMap<HashRange, (u64, Option<[u64; 7]>)>,
}

/// Returns the hash of a numbered key (SplitMix64).
pub fn hash_of(key: u64) -> u64 {
    let mix = |value: u64, shift: u32, factor: u64| (value ^ (value >> shift)).wrapping_mul(factor);
    let value = (key + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mix(
        mix(mix(value, 30, 0xbf58_476d_1ce4_e5b9), 27, 0x94d0_49bb_1331_11eb),
        31,
        1,
    )
}

/// Returns keys of equal load.
pub fn uniform(keys: u64, load: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..keys).map(move |key| (hash_of(key), load))
}

impl Traffic {
    /// Takes the hash and the load of each key.
    pub fn new(keys: impl IntoIterator<Item = (u64, u64)>) -> Self {
        let mut sums = Vec::from_iter(keys);
        sums.sort_unstable();
        let mut sum = 0;
        for (_, load) in &mut sums {
            sum += *load;
            *load = sum;
        }
        Self {
            sums,
            ..Self::default()
        }
    }

    pub fn total(&self) -> u64 {
        self.sums.last().map_or(0, |(_, sum)| *sum)
    }

    fn measure(&mut self, range: HashRange) -> (u64, Option<[u64; 7]>) {
        let sums = &self.sums;
        *self.cache.entry(range).or_insert_with(|| {
            let sum_before = |position: usize| position.checked_sub(1).map_or(0, |last| sums[last].1);
            let below = sum_before(sums.partition_point(|(hash, _)| *hash < range.first));
            let load = sum_before(sums.partition_point(|(hash, _)| *hash <= range.last)) - below;
            let octile = |part: u64| sums[sums.partition_point(|(_, sum)| *sum <= below + load * part / 8)].0;
            (load, (load > 0).then(|| [1, 2, 3, 4, 5, 6, 7].map(octile)))
        })
    }

    fn entry(&mut self, shard: &Shard, peer: &PeerId, percent: u64) -> RangeLoad {
        let (load, octiles) = self.measure(shard.range.unwrap());
        let load = load * percent / 100;
        let reads = load * self.read_percent / 100;
        let writes = if shard.owner.as_ref() == Some(peer) {
            load - reads
        } else {
            0
        };
        let read_load = reads / (shard.readers.len() as u64 + 1);
        RangeLoad {
            id: shard.id.clone(),
            epoch: shard.epoch,
            load: writes + read_load,
            read_load,
            octiles,
        }
    }

    /// Returns an entry for every shard that a peer owns or reads, heaviest first. `noise` returns a percentage for each.
    pub fn entries(&mut self, mesh: &MeshState, peer: &PeerId, mut noise: impl FnMut() -> u64) -> Vec<RangeLoad> {
        let shards = mesh.owned_by(peer).chain(mesh.read_by(peer));
        let mut entries = Vec::from_iter(shards.map(|id| self.entry(mesh.shard(id).unwrap(), peer, noise())));
        entries.sort_by_key(|entry| Reverse(entry.load));
        entries
            .iter_mut()
            .skip(RANGE_OCTILES_MAX)
            .for_each(|entry| entry.octiles = None);
        entries
    }
}
