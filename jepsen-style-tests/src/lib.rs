//! Jepsen-style tests of the built programs: workloads, histories and checkers.
//!
//! A [`run`] starts a real mesh, and runs each [`workload`] while a [`nemesis`] injects faults. In the register workload,
//! each call and its outcome is recorded in a [`history`], which is checked afterwards:
//!
//! - [`register`] checks linearizability, with `porcupine-rs`.
//! - [`recency`] checks the revisions in the responses.
//! - [`trail`] compares the history with the audit trail.
//! - [`gates`] checks that the run did enough to count.
//!
//! The workloads [`watches`] and [`ownership`] have their own checkers. The latter also runs through agents, and on an elastic namespace.
//!
//! ```text
//! meshkit-jepsen-style-tests run --seconds 600              run and check
//! meshkit-jepsen-style-tests check HISTORY.jsonl            check a recorded history
//! meshkit-jepsen-style-tests databases                      SQLite under agents, while machines and disks are lost
//! meshkit-jepsen-style-tests failover --kills 20            measure the write outage after a kill
//! meshkit-jepsen-style-tests operators                      50 operators, approvals, mass drains, watches, audit
//! ```
//!
//! Process control is in `tests/harness`, and simulated faults are in `chaos/`.

pub mod cluster;
pub mod databases;
mod error;
pub mod failover;
pub mod fault;
pub mod gates;
pub mod history;
pub mod keys;
pub mod nemesis;
pub mod operators;
pub mod ownership;
pub mod probe;
pub mod recency;
pub mod record;
pub mod register;
pub mod register_clients;
pub mod relay;
pub mod report;
pub mod run;
pub mod testbed;
pub mod trail;
pub mod watches;
pub mod workload;

pub use error::{Error, Result};
