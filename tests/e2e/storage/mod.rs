//! Data directories, backups and disk faults.

mod audit_archive;
mod backup;
mod bit_flips;
mod compaction;
mod corruption;
pub(crate) mod data;
mod full_disks;
mod host;
mod old_copies;
mod torn_log;
mod wiped_node;
