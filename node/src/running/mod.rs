//! The running node: its startup and shutdown, its connections, and the adapters between the crates that it assembles.
//!
//! Start reading at [`run`].

pub mod credentials;
pub(crate) mod env;
mod facts;
mod founding;
mod latency;
pub mod link;
mod presence;
mod rebalancer;
#[cfg(feature = "rocksdb")]
pub(crate) mod reload;
mod replication;
#[cfg(feature = "rocksdb")]
pub(crate) mod report;
pub mod run;
mod strain;
pub mod tls;
pub mod witness;
