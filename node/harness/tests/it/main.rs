//! Tests of the repository's conventions, of the harness, and of the built programs.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    clippy::print_stderr,
    missing_docs
)]

// The short name that the other packages use for this crate.
extern crate meshkit_node_harness as node_harness;

mod dev;
mod e2e;
mod house;
mod program;
mod released;
