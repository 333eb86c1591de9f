//! Finds a peer's index by its id, once for every owner and every copy in the mesh.

use crate::PeerId;

/// Peers in buckets by a hash of their id. Each bucket is sorted, so colliding ids cost only a binary search.
pub struct PeerIndex<'a> {
    buckets: Vec<Vec<(&'a PeerId, usize)>>,
}

impl<'a> PeerIndex<'a> {
    /// Numbers the peers, which have to be in order of id.
    pub fn new(ids: impl ExactSizeIterator<Item = &'a PeerId>) -> Self {
        let mut index = Self {
            buckets: vec![Vec::new(); 2 * ids.len() + 1],
        };
        for (number, id) in ids.enumerate() {
            let bucket = index.bucket_of(id);
            index.buckets[bucket].push((id, number));
        }
        index
    }

    pub fn get(&self, id: &PeerId) -> Option<usize> {
        let bucket = &self.buckets[self.bucket_of(id)];
        let position = bucket.binary_search_by_key(&id, |(id, _)| id).ok()?;
        Some(bucket[position].1)
    }

    /// Hashes with 32-bit FNV-1a.
    fn bucket_of(&self, id: &PeerId) -> usize {
        let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        id.as_str().bytes().fold(0x811c_9dc5, step) as usize % self.buckets.len()
    }
}
