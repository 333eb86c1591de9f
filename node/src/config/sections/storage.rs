//! `[storage]`, `[retention]` and `[backup]`: the stores on disk, audit checkpoints, and the host's backups.

use std::path::PathBuf;

use crate::config::settings::{section, within};
use crate::config::value::Texts;

section! {
    /// The two stores on disk: the log store and the state store.
    pub struct Storage {
        /// Size of the block cache, per store.
        cache_bytes: u64 = 16_777_216_u64 => within(1_048_576, 1_099_511_627_776);
        /// Size of the state store's write buffer; the log store's is half as large. A flush can double the memory use.
        /// Keep it at twice `state_flush_bytes`: a smaller buffer fills first, which adds a second flush.
        memtable_bytes: u64 = 25_165_824_u64 => within(1_048_576, 4_294_967_296);
        /// Size of the log store's write-ahead files at which its write buffers are flushed.
        wal_bytes_max: u64 = 134_217_728_u64 => within(16_777_216, 68_719_476_736);
        /// Maximum open files, per store.
        open_files_max: u64 = 512_u64 => within(64, 1_000_000);
        /// The state is flushed to disk after this many bytes of changes. A higher value means fewer files, but more log
        /// to replay after a crash.
        state_flush_bytes: u64 = 12_582_912_u64 => within(65_536, 4_294_967_296);
        /// The state is flushed to disk at most this long after a change. Until then, it can be rebuilt from the log.
        state_flush_interval_ms: u64 = 10_000_u64 => within(100, 3_600_000);
        /// Low-space threshold in free bytes. Below it, the node rejects most mutations, raises `NOSPACE` and gives up
        /// leadership. It resumes at 25 % above the threshold.
        disk_soft_bytes: u64 = 268_435_456_u64 => within(0, 1_099_511_627_776);
        /// Low-space threshold in percent of the disk. The larger of this and `disk_soft_bytes` applies.
        disk_soft_percent: u64 = 1_u64 => within(0, 50);
        /// Below this many free bytes, the ballast is deleted.
        disk_hard_bytes: u64 = 67_108_864_u64 => within(0, 1_099_511_627_776);
        /// Size of the ballast: a file in the data directory that reserves space for essential writes on a full disk.
        /// 0: no ballast.
        ballast_bytes: u64 = 67_108_864_u64 => within(0, 68_719_476_736);
        /// Interval between checks of the free disk space.
        disk_check_interval_ms: u64 = 1_000_u64 => within(50, 60_000);
        /// Interval between scrubs, which detect silent corruption. A scrub reads all blocks from disk, bypassing
        /// caches, and recounts all rows and in-memory records.
        scrub_interval_ms: u64 = 3_600_000_u64 => within(100, 2_592_000_000);
        /// Rate limit for the scrub's reads. It reads the disk twice: once for blocks, once for rows.
        scrub_bytes_per_s: u64 = 16_777_216_u64 => within(65_536, 4_294_967_296);
        /// Size of the cache of the newest log entries, used by replication and apply.
        log_tail_bytes: u64 = 2_097_152_u64 => within(1_048_576, 4_294_967_296);
    }
}

section! {
    /// The history of a new mesh, and the schedule of the audit trail's signed checkpoints.
    pub struct Retention {
        /// The setting `retention.history_archived` that a new mesh starts with. 0 keeps all history. An existing mesh
        /// ignores this key: use `mesh config set` there.
        initial_history_ms: u64 = 0_u64 => within(0, 315_360_000_000);
        /// Number of audit records after which the leader signs a checkpoint.
        audit_checkpoint_records: u64 = 1_000_u64 => within(1, 1_000_000);
        /// Time after which the leader signs a checkpoint, if there is any unsigned record.
        audit_checkpoint_interval_ms: u64 = 60_000_u64 => within(100, 86_400_000);
    }
}

section! {
    /// The backups that `meshkit-node backup` saves on this host. That command reads these keys each time it runs. The
    /// node only reports the newest backup's time in its metrics.
    pub struct Backup {
        /// The directory of the backups, with the audit archive in `audit`. If unset, the host saves none.
        directory: Option<PathBuf> = None;
        /// The file of a token with the scope `mesh.backup`. Required with `directory`.
        token_file: Option<PathBuf> = None;
        /// The time between two backups.
        interval_ms: u64 = 21_600_000_u64 => within(900_000, 604_800_000);
        /// The number of backups to keep.
        keep: u64 = 28_u64 => within(1, 10_000);
        /// Public keys of `age`. If there are any, backups are encrypted, and each of their private keys can read them.
        recipients: Texts = Texts::default() => within(0, 64);
    }
}
