//! Memory for the content of objects, which returns to the system as soon as it is dropped.
//!
//! After glibc has freed its first large allocation, it takes later ones from a heap for each thread, and keeps them
//! there. An agent that has moved a few packs at once would stay many MiB larger. So a large buffer is a mapping.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use memmap2::MmapMut;

/// A smaller buffer comes from the heap, which is faster.
const MAPPED_BYTES_MIN: usize = 128 * 1_024;
/// A mapping that has to grow gets room for any pack at once. Its pages cost nothing until they are written.
const GROWN_BYTES_MIN: usize = 2 << 20;

#[derive(Default)]
pub(crate) struct Buffer {
    /// `heap` is empty if this is present.
    mapping: Option<MmapMut>,
    heap: Vec<u8>,
    length: usize,
}

impl Buffer {
    pub fn zeroed(length: usize) -> Self {
        // A process may have only so many mappings. The heap serves beyond that.
        if length >= MAPPED_BYTES_MIN
            && let Ok(mapping) = MmapMut::map_anon(length)
        {
            return Self {
                mapping: Some(mapping),
                heap: Vec::new(),
                length,
            };
        }
        Self {
            mapping: None,
            heap: vec![0; length],
            length,
        }
    }

    fn space(&mut self) -> &mut [u8] {
        self.mapping.as_deref_mut().unwrap_or(&mut self.heap)
    }

    pub fn truncate(&mut self, length: usize) {
        self.length = self.length.min(length);
    }

    pub fn extend_from_slice(&mut self, more: &[u8]) {
        let start = self.length;
        let end = start + more.len();
        if end > self.space().len() {
            let least = if end < MAPPED_BYTES_MIN { 0 } else { GROWN_BYTES_MIN };
            let mut larger = Self::zeroed(least.max(2 * end));
            larger[..start].copy_from_slice(&self[..]);
            *self = larger;
        }

        self.space()[start..end].copy_from_slice(more);
        self.length = end;
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.mapping.as_deref().unwrap_or(&self.heap)[..self.length]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        let length = self.length;
        &mut self.space()[..length]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl From<Buffer> for Bytes {
    fn from(buffer: Buffer) -> Self {
        Self::from_owner(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_survives_the_move_from_the_heap_to_ever_larger_mappings() {
        let content = Vec::from_iter((0..5_000_000_u32).map(|number| (number % 251) as u8));
        let mut buffer = Buffer::default();
        buffer.extend_from_slice(b"dropped");
        buffer.truncate(0);
        assert!(buffer.mapping.is_none());

        for part in content.chunks(7_000) {
            buffer.extend_from_slice(part);
        }
        assert!(buffer.mapping.is_some());
        assert!(Bytes::from(buffer) == content);
    }
}
