//! RocksDB tuning.

use raft::engine::{Store, Table};
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, LogLevel, WriteBufferManager,
};

const MIB: usize = 1 << 20;

/// Tunable settings of a store.
#[derive(Clone, Debug)]
pub struct Options {
    /// Memtable bytes at which the state store flushes. The log store uses half. All tables of a store share this
    /// budget. A higher value gives fewer, larger files and, for the state store, more log to replay after a crash.
    /// During a flush, new memtables can use the same amount again.
    pub memtable_bytes: usize,
    /// Bytes of write-ahead files at which RocksDB flushes the log store's memtables.
    pub wal_bytes_max: u64,
    /// Bytes of decompressed blocks cached for reads, per store.
    pub cache_bytes: usize,
    /// Files RocksDB keeps open, per store; -1 for all.
    pub open_files_max: i32,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            memtable_bytes: 24 * MIB,
            wal_bytes_max: 128 * MIB as u64,
            cache_bytes: 16 * MIB,
            open_files_max: 512,
        }
    }
}

/// The block cache and memtable budget that a store's tables share.
pub(crate) struct SharedResources {
    cache: Cache,
    memtables: WriteBufferManager,
}

impl SharedResources {
    /// Makes all tables of a database share the memtable budget.
    pub(crate) fn limit_memtables(&self, database: &mut rocksdb::Options) {
        database.set_write_buffer_manager(&self.memtables);
    }
}

impl Options {
    /// Creates the resources that a store's tables share.
    pub(crate) fn shared(&self, store: Store) -> SharedResources {
        SharedResources {
            cache: Cache::new_lru_cache(self.cache_bytes),
            // Does not stall writers at the budget. The per-table limit of two memtables does that.
            memtables: WriteBufferManager::new_write_buffer_manager(self.memtable_budget(store), false),
        }
    }

    /// Returns the memtable budget. The log is written in key order, so its files overlap only after a truncation.
    /// Compaction moves such files without merging them, which makes many small files cheap.
    fn memtable_budget(&self, store: Store) -> usize {
        match store {
            Store::Log => self.memtable_bytes / 2,
            Store::State => self.memtable_bytes,
        }
    }

    pub(crate) fn database(&self, store: Store) -> rocksdb::Options {
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_paranoid_checks(true);
        options.set_max_open_files(self.open_files_max);
        options.set_max_background_jobs(2);
        // Every new file allocates its own buffer of up to this size, in fresh pages.
        options.set_writable_file_max_buffer_size(128 << 10);
        options.set_log_level(LogLevel::Warn);
        options.set_keep_log_file_num(2);
        options.set_max_log_file_size(4 * MIB);
        match store {
            Store::Log => {
                // A torn end has already been truncated. Any other bad record in the write-ahead log is corruption and
                // stops the node. The default mode would silently drop the acknowledged entries after it.
                options.set_wal_recovery_mode(DBRecoveryMode::AbsoluteConsistency);
                options.set_track_and_verify_wals_in_manifest(true);
                options.set_max_total_wal_size(self.wal_bytes_max);
            }
            Store::State => {
                // Written without a write-ahead log: all tables reach the disk at one point.
                options.set_atomic_flush(true);
                options.set_wal_recovery_mode(DBRecoveryMode::AbsoluteConsistency);
            }
        }
        options
    }

    pub(crate) fn table(&self, table: Table, shared: &SharedResources) -> ColumnFamilyDescriptor {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&shared.cache);
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
        ColumnFamilyDescriptor::new(table.as_str(), self.family_options(table, blocks))
    }

    /// Like [`Options::database`], for reading each file once during verification.
    pub(crate) fn verification(&self, store: Store, direct_reads: bool) -> rocksdb::Options {
        let mut options = self.database(store);
        options.set_max_open_files(-1);
        options.set_max_file_opening_threads(1);
        options.set_skip_stats_update_on_db_open(true);
        // Write-ahead files may be written concurrently, and are not verified.
        options.set_wal_recovery_mode(DBRecoveryMode::SkipAnyCorruptedRecord);
        options.set_track_and_verify_wals_in_manifest(false);
        options.set_use_direct_reads(direct_reads);
        options
    }

    /// Like [`Options::table`], but without a cache, so that every block is read from the file.
    pub(crate) fn uncached_table(&self, table: Table) -> ColumnFamilyDescriptor {
        let mut blocks = BlockBasedOptions::default();
        blocks.disable_cache();
        let mut options = self.family_options(table, blocks);
        // Reads overwritten rows one by one instead of seeking past them.
        options.set_max_sequential_skip_in_iterations(u64::MAX);
        ColumnFamilyDescriptor::new(table.as_str(), options)
    }

    fn family_options(&self, table: Table, mut blocks: BlockBasedOptions) -> rocksdb::Options {
        blocks.set_format_version(5);
        match table {
            // Read in ranges: filters would only cost memory. A default block would hold just four rows of history.
            Table::Log | Table::Records | Table::History => blocks.set_block_size(16 << 10),
            Table::Index => {}
            Table::LogMeta | Table::StateMeta | Table::Cluster => blocks.set_bloom_filter(10.0, false),
        }
        let mut options = rocksdb::Options::default();
        options.set_block_based_table_factory(&blocks);
        options.set_compression_type(DBCompressionType::None);
        // A flush spans the whole key range, so compacting level 0 rewrites all of the next level. With the default of
        // 256 MiB for that level, the cost of each write would grow with the table.
        options.set_max_bytes_for_level_base(2 * self.memtable_bytes as u64);
        options.set_target_file_size_base(self.memtable_bytes as u64 / 2);
        // Keeps RocksDB's default margins between compacting, slowing writes down and stopping them.
        let files = level_zero_files(table);
        options.set_level_zero_file_num_compaction_trigger(files);
        options.set_level_zero_slowdown_writes_trigger(files + 16);
        options.set_level_zero_stop_writes_trigger(files + 32);
        options.set_write_buffer_size(match table {
            Table::LogMeta | Table::StateMeta => 4 * MIB,
            Table::Log | Table::Records | Table::History | Table::Index | Table::Cluster => self.memtable_bytes,
        });
        options
    }
}

/// Returns the number of flushed files at which a table is compacted. More files make compactions rarer, but a read seeks
/// in each of them.
fn level_zero_files(table: Table) -> i32 {
    match table {
        // Requests read records from memory, so this table is only read whole.
        Table::Records => 16,
        Table::History | Table::Index => 8,
        Table::Log | Table::LogMeta | Table::StateMeta | Table::Cluster => 4,
    }
}
