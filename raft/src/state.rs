//! The replicated state on an [`Engine`](crate::engine::Engine): in memory for reading, as rows
//! on disk, with its history.
//!
//! Apply writes one batch per run of entries, without a write-ahead log. Writes lost in a crash are applied again from
//! the Raft log, which is never purged beyond the last flush. Every key starts with a generation number. One row holds
//! the current generation, its log position and the head of the state. Installing a snapshot or a seed writes a new
//! generation beside the current one, and then updates that row.

pub(crate) mod apply;
pub mod backup;
pub(crate) mod blocks;
pub(crate) mod generation;
pub mod health;
pub(crate) mod history;
pub(crate) mod install;
mod last_stamp;
pub(crate) mod load;
pub(crate) mod machine;
pub(crate) mod prune;
pub(crate) mod publish;
pub mod rebuild;
pub(crate) mod rows;
pub mod scrub;
mod seed;
pub(crate) mod seed_metadata;
pub(crate) mod shared;
pub(crate) mod snapshot;
pub(crate) mod snapshot_data;
mod upkeep;
pub mod view;

use std::time::Duration;

/// Limits of the state store.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Entries applied and written as one batch.
    pub batch_entries: usize,
    /// Bytes of entries applied and written as one batch.
    pub batch_bytes: usize,
    /// Bytes of rows after which they are flushed to disk.
    pub flush_bytes: usize,
    /// Time after which applied rows are flushed to disk, if more arrive.
    pub flush_interval: Duration,
    /// Number of units buffered for lagging broadcast receivers.
    pub broadcast: usize,
    /// Bytes of rows in one chunk of a snapshot.
    pub chunk_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            batch_entries: 1024,
            batch_bytes: 1 << 20,
            flush_bytes: 12 << 20,
            flush_interval: Duration::from_secs(10),
            broadcast: 8192,
            chunk_bytes: 512 << 10,
        }
    }
}
