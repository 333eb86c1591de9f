//! The library behind `meshkit-node`.
//!
//! This crate owns configuration, certificates and tokens, the data directory, TLS, and the startup and shutdown order.
//! It also owns the transport between regions, the witness's process, and the development mesh. It wires together
//! consensus (`raft`), the leader's loops (`controllers`), `replication` and the API (`api-server`).
//!
//! It must not contain the logic of those crates. [`run`] takes an [`Env`], which abstracts the machine. Without the
//! feature `rocksdb`, nothing here opens a disk, so a simulation can run nodes on simulated disks.
//!
//! Start reading at [`run`].

// The standard macros panic if the output is closed: use those of `printing`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod audit_log;
pub mod certs;
pub mod config;
pub mod directory;
pub mod disk;
mod env;
pub mod exit;
mod facts;
mod folders;
mod latency;
pub mod link;
mod load_pattern;
mod logs;
mod presence;
mod rebalancer;
mod replication;
pub mod run;
pub mod tls;
#[cfg(feature = "rocksdb")]
mod traces;
mod vitals;
pub mod witness;

#[cfg(feature = "rocksdb")]
pub mod args;
#[cfg(feature = "rocksdb")]
mod clock;
#[cfg(feature = "rocksdb")]
pub mod dev;
#[cfg(feature = "rocksdb")]
mod epoch_floor;
#[cfg(feature = "rocksdb")]
pub mod join;
#[cfg(feature = "rocksdb")]
mod metrics_listener;
#[cfg(feature = "rocksdb")]
mod notify;
#[cfg(feature = "rocksdb")]
mod printing;
#[cfg(feature = "rocksdb")]
mod production;
#[cfg(feature = "rocksdb")]
pub mod program;
#[cfg(feature = "rocksdb")]
pub mod recover;
#[cfg(feature = "rocksdb")]
mod reload;
#[cfg(feature = "rocksdb")]
mod report;
#[cfg(feature = "rocksdb")]
pub mod restore;
#[cfg(feature = "rocksdb")]
mod signals;
#[cfg(feature = "rocksdb")]
mod stores;

/// The version that this program reports: in `--version`, and to the cluster.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

pub use config::Config;
pub use env::{Env, Keys};
pub use exit::{Exit, Failure};
pub use load_pattern::LoadPattern;
pub use run::{Node, run};
