//! A sorted index from the first hash of each range to its shard.

use std::sync::Arc;

/// A longer chunk is cut in two. At 65,536 ranges, a change then copies about a thousand entries.
const CHUNK_MAX: usize = 128;

/// Sorted entries. The hashes stand apart, so that a search reads few cache lines.
#[derive(Debug, Clone)]
struct Chunk<T> {
    hashes: Vec<u64>,
    values: Vec<T>,
}

/// Chunks that are not empty, each under the lowest hash that it may hold.
///
/// Clones share all chunks that they have not changed. Unlike that of `imbl::OrdMap`, its search does not allocate.
#[derive(Debug, Clone)]
pub(super) struct Index<T>(Arc<Vec<(u64, Arc<Chunk<T>>)>>);

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Clone> Index<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the values from a hash down to the lowest.
    pub(super) fn down_from(&self, hash: u64) -> impl Iterator<Item = &T> {
        self.0[..self.chunks_up_to(hash)]
            .iter()
            .rev()
            .flat_map(move |(_, chunk)| {
                let count = chunk.hashes.partition_point(|first| *first <= hash);
                chunk.values[..count].iter().rev()
            })
    }

    /// Returns the values in order of hash.
    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flat_map(|(_, chunk)| &chunk.values)
    }

    /// Adds an entry, or replaces the one with this hash.
    pub(super) fn insert(&mut self, first: u64, value: T) {
        let at = self.chunks_up_to(first).saturating_sub(1);
        let chunks = Arc::make_mut(&mut self.0);
        let Some((lowest, chunk)) = chunks.get_mut(at) else {
            let (hashes, values) = (vec![first], vec![value]);
            return chunks.push((first, Arc::new(Chunk { hashes, values })));
        };
        *lowest = first.min(*lowest);
        let chunk = Arc::make_mut(chunk);
        match chunk.hashes.binary_search(&first) {
            Ok(place) => chunk.values[place] = value,
            Err(place) => {
                chunk.hashes.insert(place, first);
                chunk.values.insert(place, value);
            }
        }
        if chunk.hashes.len() > CHUNK_MAX {
            let hashes = chunk.hashes.split_off(CHUNK_MAX / 2);
            let values = chunk.values.split_off(CHUNK_MAX / 2);
            chunk.values.shrink_to_fit();
            chunks.insert(at + 1, (hashes[0], Arc::new(Chunk { hashes, values })));
        }
    }

    /// Removes the entry with this hash, if its value meets a condition.
    pub(super) fn remove_if(&mut self, first: u64, condition: impl Fn(&T) -> bool) {
        let at = self.chunks_up_to(first).saturating_sub(1);
        let Some(place) = self.0.get(at).and_then(|(_, chunk)| {
            let place = chunk.hashes.binary_search(&first).ok()?;
            condition(&chunk.values[place]).then_some(place)
        }) else {
            return;
        };
        let chunks = Arc::make_mut(&mut self.0);
        let chunk = Arc::make_mut(&mut chunks[at].1);
        chunk.hashes.remove(place);
        chunk.values.remove(place);
        if chunk.hashes.is_empty() {
            chunks.remove(at);
        }
    }

    fn chunks_up_to(&self, hash: u64) -> usize {
        self.0.partition_point(|(lowest, _)| *lowest <= hash)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::rng::scramble;

    #[test]
    fn index_equals_a_sorted_map_while_chunks_are_cut_and_emptied() {
        let (mut index, mut model) = (Index::default(), BTreeMap::new());
        let hashes = || (0..4_096).map(|number| scramble(number) % 4_096);
        // Each round adds entries everywhere, and then removes nearly all of one half.
        for (round, half) in [(0, 0), (1, 1), (2, 0)] {
            let (earlier, earlier_values) = (index.clone(), Vec::from_iter(index.values().copied()));
            for hash in hashes() {
                index.insert(hash, (hash, round));
                model.insert(hash, (hash, round));
                index.remove_if(hash, |value| value.1 != round);
            }
            for hash in hashes().filter(|hash| hash / 2_048 == half && hash % 1_500 != 7) {
                index.remove_if(hash, |value| value.1 == round);
                model.remove(&hash);
            }
            for hash in 0..4_100 {
                let expected = model.range(..=hash).rev().map(|(_, value)| value);
                assert!(index.down_from(hash).take(2).eq(expected.take(2)), "at {hash}");
            }
            assert!(index.values().eq(model.values()));
            assert!(earlier.values().eq(&earlier_values));
        }
    }
}
