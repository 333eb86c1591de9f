//! A sorted index from the first hash of each range to its shard's number.

use std::sync::Arc;

/// A longer chunk is cut in two. At 65,536 ranges, a change then copies a few hundred entries.
const CHUNK_MAX: usize = 512;

/// Sorted entries, under the lowest hash that the chunk may hold. It is never empty.
type Chunk = (u64, Arc<Vec<(u64, u32)>>);

/// Clones share all chunks that they have not changed. Unlike that of `imbl::OrdMap`, its search does not allocate.
#[derive(Debug, Clone, Default)]
pub(super) struct Index(Arc<Vec<Chunk>>);

impl Index {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the entries from a hash down to the lowest.
    pub(super) fn down_from(&self, hash: u64) -> impl Iterator<Item = (u64, u32)> {
        let chunks = self.0[..count_up_to(&self.0, hash)].iter().rev();
        chunks.flat_map(move |(_, entries)| entries[..count_up_to(entries, hash)].iter().rev().copied())
    }

    /// Returns the numbers in order of hash.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u32> {
        let entries = self.0.iter().flat_map(|(_, entries)| entries.iter());
        entries.map(|(_, number)| *number)
    }

    /// Adds an entry, or replaces the one with this hash.
    pub(super) fn insert(&mut self, first: u64, number: u32) {
        let chunks = Arc::make_mut(&mut self.0);
        if chunks.is_empty() {
            chunks.push(Chunk::default());
        }
        let at = count_up_to(chunks, first).saturating_sub(1);
        let (lowest, entries) = &mut chunks[at];
        *lowest = first.min(*lowest);
        let entries = Arc::make_mut(entries);
        match entries.binary_search_by_key(&first, |(hash, _)| *hash) {
            Ok(place) => entries[place].1 = number,
            Err(place) => entries.insert(place, (first, number)),
        }
        if entries.len() > CHUNK_MAX {
            let upper = entries.split_off(CHUNK_MAX / 2);
            chunks.insert(at + 1, (upper[0].0, Arc::new(upper)));
        }
    }

    /// Removes an entry, unless its hash has another number by now.
    pub(super) fn remove(&mut self, first: u64, number: u32) {
        let at = count_up_to(&self.0, first).saturating_sub(1);
        let Some(Ok(place)) = self
            .0
            .get(at)
            .map(|(_, entries)| entries.binary_search(&(first, number)))
        else {
            return;
        };
        let chunks = Arc::make_mut(&mut self.0);
        Arc::make_mut(&mut chunks[at].1).remove(place);
        if chunks[at].1.is_empty() {
            chunks.remove(at);
        }
    }
}

/// Returns the number of sorted items whose hash is at most `hash`.
fn count_up_to<T>(items: &[(u64, T)], hash: u64) -> usize {
    items.partition_point(|(first, _)| *first <= hash)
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
        for (number, half) in [(0, 0), (1, 1), (2, 0)] {
            let (earlier, earlier_numbers) = (index.clone(), Vec::from_iter(index.numbers()));
            for hash in hashes() {
                index.insert(hash, number);
                model.insert(hash, number);
                index.remove(hash, number + 1);
            }
            for hash in hashes().filter(|hash| hash / 2_048 == half && hash % 1_500 != 7) {
                index.remove(hash, number);
                model.remove(&hash);
            }
            for hash in 0..4_100 {
                let expected = model.range(..=hash).rev().map(|(hash, number)| (*hash, *number));
                assert!(index.down_from(hash).take(2).eq(expected.take(2)), "at {hash}");
            }
            assert!(index.numbers().eq(model.values().copied()));
            assert!(earlier.numbers().eq(earlier_numbers));
        }
    }
}
