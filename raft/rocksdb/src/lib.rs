//! Implements `raft`'s `Engine` with RocksDB.
//!
//! This crate owns the layout and tuning of a node's two stores, and the mapping of RocksDB errors. `raft` decides what
//! rows mean and when they are written or synced. It also checks that a directory belongs to this node, using a marker
//! row in each store.

mod error;
mod memory;
mod options;
mod repair;
mod verify;

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::Mutex;
use raft::engine::{Batch, Change, Durability, Engine, EngineError, KeyRange, Row, Store, Table, Visit, journal};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    ColumnFamily, DB, ErrorKind, FlushOptions, IteratorMode, Range, ReadOptions, WriteBatch, WriteOptions, properties,
};

pub use memory::Memory;
pub use options::Options;

use error::to_engine_error;

/// A smaller range is not worth a compaction of its own.
const RECLAIM_BYTES_MIN: u64 = 2 << 20;

/// One store of a node, open in RocksDB.
pub struct RocksEngine {
    db: DB,
    store: Store,
    path: PathBuf,
    options: Options,
    /// Sequence number of the last synced change. Locked during a logged write, so that no other write comes between a
    /// record and its sync.
    durable: Mutex<u64>,
}

impl std::fmt::Debug for RocksEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RocksEngine")
            .field("store", &self.store)
            .field("path", &self.path)
            .finish()
    }
}

impl RocksEngine {
    /// Opens the store in directory `path`, creating it if needed. The caller must ensure that no other process uses
    /// the directory: a torn journal is truncated before RocksDB checks its lock.
    ///
    /// # Errors
    /// [`EngineError::Incompatible`] if another process has it open. [`EngineError::Corrupt`], naming the file, on a bad
    /// checksum or length.
    pub fn open(path: &Path, store: Store, options: &Options) -> Result<Self, EngineError> {
        let context = || format!("{} store in {}", store.as_str(), path.display());
        repair::repair(path)?;
        create_directory(path).map_err(|e| EngineError::io(context(), e))?;
        let shared = options.shared(store);
        let tables = store.tables().iter().map(|t| options.table(*t, &shared));
        let mut database = options.database(store);
        shared.limit_memtables(&mut database);
        let db = DB::open_cf_descriptors(&database, path, tables).map_err(|e| to_engine_error(&context(), e))?;
        let engine = Self {
            // RocksDB has flushed and synced everything that it replayed from its journal.
            durable: Mutex::new(db.latest_sequence_number()),
            db,
            store,
            path: path.to_path_buf(),
            options: options.clone(),
        };
        engine.check_metadata_tables()?;
        if store == Store::Log {
            // Starts the new journal with a durable record, the baseline for checking all later records.
            engine.write(Batch::new(), Durability::Synced)?;
        }
        Ok(engine)
    }

    /// Reads the small metadata tables in full. Later reads are point lookups, so only a compaction would find a
    /// damaged block of old rows, at an unpredictable time.
    fn check_metadata_tables(&self) -> Result<(), EngineError> {
        for table in self.store.tables() {
            match table {
                Table::LogMeta | Table::StateMeta => {}
                Table::Log | Table::Records | Table::History | Table::Index | Table::Cluster => continue,
            }
            for row in self.db.iterator_cf(self.table(*table)?, IteratorMode::Start) {
                row.map_err(|e| self.engine_error("check", e))?;
            }
        }
        Ok(())
    }

    fn table(&self, table: Table) -> Result<&ColumnFamily, EngineError> {
        self.db
            .cf_handle(table.as_str())
            .ok_or_else(|| EngineError::corrupt(self.path.display().to_string(), format!("table {table} is missing")))
    }

    fn encode(&self, batch: &Batch, writes: &mut WriteBatch) -> Result<(), EngineError> {
        for change in batch.changes() {
            match change {
                Change::Put { table, key, value } => writes.put_cf(self.table(*table)?, key, value),
                Change::Delete { table, key } => writes.delete_cf(self.table(*table)?, key),
                Change::DeleteRange { table, from, to } => {
                    writes.delete_range_cf(self.table(*table)?, from, to);
                }
            }
        }
        Ok(())
    }

    fn engine_error(&self, operation: &str, error: rocksdb::Error) -> EngineError {
        to_engine_error(&format!("{operation} in {}", self.path.display()), error)
    }

    fn range_options(from: &[u8], to: &[u8]) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        options.set_total_order_seek(true);
        options
    }
}

/// Returns enough bytes for a batch in RocksDB's encoding: a header and mark, and a tag and lengths for each change.
fn encoded_bytes(batch: &Batch) -> usize {
    32 + batch.bytes() + 12 * batch.changes().len()
}

/// Creates a store's directory if needed, and syncs the parent so that the directory survives a power loss.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    std::fs::create_dir_all(path)?;
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => File::open(parent)?.sync_all(),
        Some(_) | None => Ok(()),
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: Batch, durability: Durability) -> Result<(), EngineError> {
        let mut writes = WriteBatch::with_capacity_bytes(encoded_bytes(&batch));
        let mut durable = (durability != Durability::Unlogged).then(|| self.durable.lock());
        if let Some(durable) = &durable {
            writes.put_log_data(journal::mark(**durable));
        }
        self.encode(&batch, &mut writes)?;
        let mut options = WriteOptions::default();
        match durability {
            Durability::Synced => options.set_sync(true),
            Durability::Logged => options.set_sync(false),
            Durability::Unlogged => options.disable_wal(true),
        }
        self.db
            .write_opt(writes, &options)
            .map_err(|e| self.engine_error("write", e))?;
        if let Some(durable) = durable.as_mut().filter(|_| durability == Durability::Synced) {
            **durable = self.db.latest_sequence_number();
        }
        Ok(())
    }

    fn try_write(&self, batch: Batch) -> Result<bool, EngineError> {
        let mut writes = WriteBatch::with_capacity_bytes(encoded_bytes(&batch));
        self.encode(&batch, &mut writes)?;
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        options.set_no_slowdown(true);
        match self.db.write_opt(writes, &options) {
            Ok(()) => Ok(true),
            // A write stall: flushes or compactions are behind.
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(false),
            Err(error) => Err(self.engine_error("write", error)),
        }
    }

    fn delete_range(&self, table: Table, from: &[u8], to: &[u8]) -> Result<(), EngineError> {
        let mut batch = Batch::new();
        batch.delete_range(table, from, to);
        let durability = match self.store {
            Store::Log => Durability::Logged,
            Store::State => Durability::Unlogged,
        };
        self.write(batch, durability)
    }

    fn flush(&self) -> Result<(), EngineError> {
        let mut tables = Vec::with_capacity(self.store.tables().len());
        for table in self.store.tables() {
            tables.push(self.table(*table)?);
        }
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db
            .flush_cfs_opt(&tables, &options)
            .map_err(|e| self.engine_error("flush", e))
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let value = self
            .db
            .get_cf(self.table(table)?, key)
            .map_err(|e| self.engine_error("read", e))?;
        Ok(value.map(Bytes::from))
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, EngineError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let options = Self::range_options(from, to);
        let rows = self
            .db
            .iterator_cf_opt(self.table(table)?, options, IteratorMode::Start);
        rows.take(limit)
            .map(|row| {
                let (key, value) = row.map_err(|e| self.engine_error("scan", e))?;
                Ok((Bytes::from(key), Bytes::from(value)))
            })
            .collect()
    }

    fn last(&self, table: Table, from: &[u8], to: &[u8]) -> Result<Option<Row>, EngineError> {
        if from >= to {
            return Ok(None);
        }
        let options = Self::range_options(from, to);
        let mut rows = self.db.iterator_cf_opt(self.table(table)?, options, IteratorMode::End);
        match rows.next() {
            None => Ok(None),
            Some(Ok((key, value))) => Ok(Some((Bytes::from(key), Bytes::from(value)))),
            Some(Err(e)) => Err(self.engine_error("scan", e)),
        }
    }

    fn export(&self, ranges: &[KeyRange], visit: &mut dyn FnMut(Visit) -> ControlFlow<()>) -> Result<(), EngineError> {
        let pinned = self.db.snapshot();
        if visit(Visit::Pinned).is_break() {
            return Ok(());
        }
        for KeyRange { table, from, to } in ranges {
            let mut options = Self::range_options(from, to);
            // Each row is read once, and caching it would evict hot blocks.
            options.fill_cache(false);
            for row in pinned.iterator_cf_opt(self.table(*table)?, options, IteratorMode::Start) {
                let (key, value) = row.map_err(|e| self.engine_error("export", e))?;
                let row = (Bytes::from(key), Bytes::from(value));
                if visit(Visit::Row(*table, row)).is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn size(&self, range: &KeyRange) -> u64 {
        let Ok(table) = self.table(range.table) else { return 0 };
        let sizes = self
            .db
            .get_approximate_sizes_cf(table, &[Range::new(&range.from, &range.to)]);
        sizes.iter().sum()
    }

    fn reclaim(&self, range: &KeyRange) -> Result<bool, EngineError> {
        if self.size(range) < RECLAIM_BYTES_MIN {
            return Ok(true);
        }
        // Under a snapshot, a compaction would copy the removed rows instead of dropping them.
        let snapshots = self.db.property_int_value(properties::NUM_SNAPSHOTS);
        if snapshots.map_err(|e| self.engine_error("reclaim", e))? > Some(0) {
            return Ok(false);
        }
        // RocksDB compacts only as writes arrive, and a full node gets few. If this fails, the next write does too.
        self.flush()?;
        self.db
            .compact_range_cf(self.table(range.table)?, Some(&range.from), Some(&range.to));
        Ok(true)
    }

    fn verify(&self, visit: &mut dyn FnMut(usize) -> ControlFlow<()>) -> Result<(), EngineError> {
        self.verify_files(visit)
    }

    fn checkpoint(&self, to: &Path) -> Result<(), EngineError> {
        // A checkpoint copies the write-ahead log but not the memtables of tables without one.
        self.flush()?;
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(to))
            .map_err(|e| self.engine_error("checkpoint", e))
    }
}
