//! Data directories, backups and disk faults.

pub mod backup;
mod bit_flips;
mod compaction;
mod corruption;
pub mod full_disks;
mod old_copies;
mod torn_log;
mod wiped_node;
