//! The Raft log on an [`Engine`](crate::engine::Engine): one writer, group commit, a tail in
//! memory.
//!
//! Appends, truncations, purges, votes and the committed mark pass through one bounded queue, in the order openraft
//! issued them. `writer::LogWriter` drains the queue, writes one batch, syncs once, and notifies all callers.
//! Appended entries are immediately readable from `tail`, and stay there at least until they are durable.

pub(crate) mod length;
pub(crate) mod offline;
pub(crate) mod open;
pub(crate) mod reader;
pub(crate) mod store;
pub(crate) mod tail;
pub(crate) mod writer;

/// Limits of the log store.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Capacity of the writer's queue. If it is full, openraft waits.
    pub queue: usize,
    /// Batch size in bytes at which no further operation is added.
    pub batch_bytes: usize,
    /// Bytes of durable entries kept in memory for replication and apply.
    pub tail_bytes: usize,
    /// Bytes of entries read at once for one follower, or for apply.
    pub read_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            queue: 4096,
            batch_bytes: 4 << 20,
            tail_bytes: 4 << 20,
            read_bytes: 1 << 20,
        }
    }
}

/// Key of an entry's row.
pub(crate) fn key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

/// Keys in [`Table::LogMeta`](crate::engine::Table::LogMeta).
pub(crate) mod meta {
    pub(crate) const VOTE: &[u8] = b"vote";
    pub(crate) const COMMITTED: &[u8] = b"committed";
    pub(crate) const PURGED: &[u8] = b"purged";
}
