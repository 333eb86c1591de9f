//! The operating system's side of a node: data directory, disk space, stores, clocks, signals and the service manager.

pub mod backup_folder;
#[cfg(feature = "rocksdb")]
pub(crate) mod clock;
pub mod directory;
pub mod disk;
pub(crate) mod folders;
#[cfg(all(feature = "rocksdb", target_os = "linux"))]
pub(crate) mod huge_pages;
#[cfg(feature = "rocksdb")]
pub(crate) mod notify;
#[cfg(feature = "rocksdb")]
pub(crate) mod open_files;
#[cfg(feature = "rocksdb")]
mod pauses;
#[cfg(feature = "rocksdb")]
pub(crate) mod signals;
#[cfg(feature = "rocksdb")]
pub(crate) mod stores;
