//! The storage interface: a small, blocking, ordered key-value engine.
//!
//! All disk access goes through [`Engine`], so that tests can substitute a simulated disk and inject any disk fault. A
//! node opens one engine per [`Store`]. The log is synced constantly, the state rarely.

use std::fmt;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use futures::future::BoxFuture;
use statemachine::codec;

use crate::error::{Fatal, FatalKind};

pub(crate) mod checksum;
pub(crate) mod fatal;
pub mod journal;
#[cfg(feature = "simulation")]
pub mod memory;

/// The two engines of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord)]
pub enum Store {
    /// The Raft log, the vote, and other data that must survive a power loss.
    Log,
    /// The replicated state and its history: can always be rebuilt from log and snapshots.
    State,
}

impl Store {
    /// The tables of this store.
    pub fn tables(self) -> &'static [Table] {
        match self {
            Self::Log => &[Table::Log, Table::LogMeta],
            Self::State => &[
                Table::StateMeta,
                Table::Records,
                Table::History,
                Table::Index,
                Table::Cluster,
            ],
        }
    }

    /// Returns the name used for its directory and in errors.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::State => "state",
        }
    }
}

/// A table: an ordered map from bytes to bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord)]
pub enum Table {
    /// Log index (u64, big-endian) to checksummed entry.
    Log,
    /// Vote, committed and purged log ids, and the format marker of the log store.
    LogMeta,
    /// The current generation with its position and checksums, and the format marker.
    StateMeta,
    /// Generation and record key to record.
    Records,
    /// Generation and revision to that revision's unit, or to a compressed block of the units up to it.
    History,
    /// Generation, record key and revision: which revisions touched a record.
    Index,
    /// Generation and key to the cluster's own partition of the state.
    Cluster,
}

impl Table {
    /// Returns the name used on disk, in errors and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::LogMeta => "log_meta",
            Self::StateMeta => "state_meta",
            Self::Records => "records",
            Self::History => "history",
            Self::Index => "index",
            Self::Cluster => "cluster",
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The failures that a write must survive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Durability {
    /// Survives a power loss once `write` has returned.
    Synced,
    /// Survives a process crash. A power loss may drop it, but only together with all later writes.
    Logged,
    /// Not durable until the next [`Engine::flush`].
    Unlogged,
}

/// One change of a [`Batch`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Sets a key.
    Put {
        /// The table.
        table: Table,
        /// Key.
        key: Vec<u8>,
        /// Value.
        value: Bytes,
    },
    /// Removes a key, if present.
    Delete {
        /// The table.
        table: Table,
        /// Key.
        key: Vec<u8>,
    },
    /// Removes all keys in `from..to`.
    DeleteRange {
        /// The table.
        table: Table,
        /// First key removed.
        from: Vec<u8>,
        /// First key kept.
        to: Vec<u8>,
    },
}

/// Changes that are applied in order, and become visible and durable atomically.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Batch {
    changes: Vec<Change>,
    bytes: usize,
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty batch with room for a number of changes.
    pub fn with_capacity(changes: usize) -> Self {
        Self {
            changes: Vec::with_capacity(changes),
            bytes: 0,
        }
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, table: Table, key: impl Into<Vec<u8>>, value: impl Into<Bytes>) {
        let (key, value) = (key.into(), value.into());
        self.bytes += key.len() + value.len();
        self.changes.push(Change::Put { table, key, value });
    }

    /// Removes `key`, if present.
    pub fn delete(&mut self, table: Table, key: impl Into<Vec<u8>>) {
        let key = key.into();
        self.bytes += key.len();
        self.changes.push(Change::Delete { table, key });
    }

    /// Removes all keys in `from..to`.
    pub fn delete_range(&mut self, table: Table, from: impl Into<Vec<u8>>, to: impl Into<Vec<u8>>) {
        let (from, to) = (from.into(), to.into());
        self.bytes += from.len() + to.len();
        self.changes.push(Change::DeleteRange { table, from, to });
    }

    /// The changes, in order.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// The changes, in order.
    pub fn into_changes(self) -> Vec<Change> {
        self.changes
    }

    /// Bytes of keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the batch has no changes.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}

/// A key and its value.
pub type Row = (Bytes, Bytes);

/// The keys `from..to` of a table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRange {
    /// The table.
    pub table: Table,
    /// First key.
    pub from: Vec<u8>,
    /// Exclusive end key.
    pub to: Vec<u8>,
}

/// An event of [`Engine::export`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Visit {
    /// The snapshot is taken. All following rows are as of this instant.
    Pinned,
    /// A row.
    Row(Table, Row),
}

/// A blocking, ordered key-value engine with atomic batches.
///
/// Calls block on the disk, so callers keep them off async worker threads. A write is visible to every read that starts
/// after it returns. After an error from `write`, `flush` or `delete_range`, the content is unknown until the engine is
/// reopened, so callers must stop.
pub trait Engine: Send + Sync + 'static {
    /// Applies a batch.
    fn write(&self, batch: Batch, durability: Durability) -> Result<(), EngineError>;

    /// Applies a batch as [`Durability::Unlogged`] if that needs no wait for the disk. Otherwise changes nothing and returns
    /// false. This is the only call that an async worker thread may make.
    fn try_write(&self, batch: Batch) -> Result<bool, EngineError> {
        let _ = batch;
        Ok(false)
    }

    /// Removes all keys in `from..to`, durable no later than the next synced write or flush.
    fn delete_range(&self, table: Table, from: &[u8], to: &[u8]) -> Result<(), EngineError>;

    /// Makes all writes so far durable, atomically across tables.
    fn flush(&self) -> Result<(), EngineError>;

    /// Returns the value of a key.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Returns the first `limit` rows with keys in `from..to`, ascending.
    fn scan(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, EngineError>;

    /// Returns the last row with a key in `from..to`.
    fn last(&self, table: Table, from: &[u8], to: &[u8]) -> Result<Option<Row>, EngineError>;

    /// Visits the rows of `ranges` in order, from a snapshot. The first call of `visit`, with [`Visit::Pinned`], marks
    /// the snapshot's instant. Concurrent writes proceed and are not visible. Stops early if `visit` breaks.
    fn export(&self, ranges: &[KeyRange], visit: &mut dyn FnMut(Visit) -> ControlFlow<()>) -> Result<(), EngineError>;

    /// Returns the approximate size of a range in bytes, or 0 if unknown.
    fn size(&self, range: &KeyRange) -> u64 {
        let _ = range;
        0
    }

    /// Returns the space of a range's removed rows to the file system, unless it is negligible. Does nothing and returns
    /// false while an [`Engine::export`] pins rows. An engine that frees space at once keeps the default.
    fn reclaim(&self, range: &KeyRange) -> Result<bool, EngineError> {
        let _ = range;
        Ok(true)
    }

    /// Reads and checks all data on disk, bypassing caches and including deleted rows. `visit` receives byte counts and
    /// may stop the scan. An engine without caches keeps the default, because [`Engine::export`] then reads everything.
    fn verify(&self, visit: &mut dyn FnMut(usize) -> ControlFlow<()>) -> Result<(), EngineError> {
        let _ = visit;
        Ok(())
    }

    /// Writes a consistent copy of everything written so far into the directory `to`, which must
    /// not exist. The copy opens as an engine of its own.
    fn checkpoint(&self, to: &Path) -> Result<(), EngineError>;

    /// Returns a wait for the simulated duration of the upcoming write of `batch`. The log writer awaits it without
    /// blocking. A real engine blocks in `write` instead, and keeps the default.
    fn simulated_delay(&self, batch: &Batch) -> Option<BoxFuture<'static, ()>> {
        let _ = batch;
        None
    }
}

/// A failed call to an [`Engine`].
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The disk returned an error, is full, or failed to sync.
    #[error("{context}: {source}")]
    Io {
        /// The operation, and its file or table.
        context: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The data read differs from the data written.
    #[error("{place}: {detail}")]
    Corrupt {
        /// File or table.
        place: String,
        /// Description of the problem.
        detail: String,
    },
    /// The directory is in use, belongs to something else, or has a newer format.
    #[error("{place}: {detail}")]
    Incompatible {
        /// The directory.
        place: String,
        /// Description of the problem.
        detail: String,
    },
}

impl EngineError {
    /// Creates an I/O error.
    pub fn io(context: impl Into<String>, source: io::Error) -> Self {
        Self::Io {
            context: context.into(),
            source,
        }
    }

    /// Creates a corruption error.
    pub fn corrupt(place: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::Corrupt {
            place: place.into(),
            detail: detail.into(),
        }
    }

    /// Converts a decoding error: `Incompatible` if the row has another release's version, otherwise `Corrupt`.
    pub(crate) fn undecodable(place: impl Into<String>, error: &codec::Error) -> Self {
        let (place, detail) = (place.into(), error.to_string());
        match error {
            codec::Error::Version { .. } => Self::Incompatible { place, detail },
            codec::Error::Short(_) | codec::Error::Format { .. } | codec::Error::Payload { .. } => {
                Self::Corrupt { place, detail }
            }
        }
    }

    /// Converts the error to a reason to stop the node.
    pub fn to_fatal(&self) -> Fatal {
        let kind = match self {
            Self::Io { .. } => FatalKind::Disk,
            Self::Corrupt { .. } => FatalKind::Corrupt,
            Self::Incompatible { .. } => FatalKind::Foreign,
        };
        Fatal::new(kind, self.to_string())
    }
}

impl From<EngineError> for io::Error {
    fn from(error: EngineError) -> Self {
        let kind = match &error {
            EngineError::Io { source, .. } => source.kind(),
            EngineError::Corrupt { .. } | EngineError::Incompatible { .. } => io::ErrorKind::InvalidData,
        };
        Self::new(kind, error)
    }
}
