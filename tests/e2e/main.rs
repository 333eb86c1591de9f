//! End-to-end tests: the built `meshkit-node` and `mesh`, over real sockets, with real kills.
//!
//! Tests that do not disturb each other share one mesh per module (`on_one_mesh!`).
//! Tests that kill nodes start their own.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    clippy::print_stderr,
    missing_docs
)]

mod auth;
mod cli;
mod cluster;
mod docs;
mod regions;
mod release;
mod services;
mod shards;
mod storage;
mod transport;
mod watch;
