//! Metrics and traces. The access log is in `pipeline/access_log.rs`.

pub mod metrics;
pub(crate) mod moves;
pub(crate) mod trace;
