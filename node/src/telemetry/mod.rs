//! The node's logs, metrics, traces and audit files.

pub mod audit_log;
pub(crate) mod backups;
#[cfg(feature = "rocksdb")]
pub(crate) mod logs;
#[cfg(feature = "rocksdb")]
pub(crate) mod metrics_listener;
#[cfg(feature = "rocksdb")]
pub(crate) mod traces;
pub(crate) mod vitals;
