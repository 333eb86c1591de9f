//! The library behind `meshkit-node`.
//!
//! This crate owns configuration, certificates and tokens, the data directory, TLS, and the startup and shutdown order.
//! It also owns the transport between regions, the witness's process, and the development mesh. It wires together
//! consensus (`raft`), the leader's loops (`controllers`), `replication` and the API (`api-server`).
//!
//! It must not contain the logic of those crates. [`run`] takes an [`Env`], which abstracts the machine. Without the
//! feature `rocksdb`, nothing here opens a disk, so a simulation can run nodes on simulated disks.
//!
//! A module imports only those to its right: `program`, `args`, `commands`, [`offline`], [`running`], [`telemetry`],
//! [`machine`], [`certs`], [`config`], [`exit`]. Start reading at [`run`].

// The standard macros panic if the output is closed: use those of `commands::printing`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

#[cfg(feature = "rocksdb")]
pub mod args;
pub mod certs;
#[cfg(feature = "rocksdb")]
pub mod commands;
pub mod config;
pub mod exit;
mod load_pattern;
pub mod machine;
pub mod offline;
#[cfg(feature = "rocksdb")]
pub mod program;
pub mod running;
pub mod telemetry;

/// The version that this program reports to the cluster. `--version` of a packaged program adds the commit.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

pub use config::Config;
pub use exit::{Exit, Failure};
pub use load_pattern::LoadPattern;
pub use running::run::{Node, run};
pub use running::{env::Env, tls::Keys};
