//! A world of whole nodes in one or more regions, whose processes advance in fixed steps.
//!
//! Each process has its own runtime, so it can be paused or run its timers at another rate. A scenario adds its clients
//! as a `Workload`.

pub(crate) mod backup;
pub mod clock;
pub(crate) mod findings;
pub(crate) mod history;
pub(crate) mod impairment;
pub(crate) mod layout;
pub(crate) mod machine;
pub(crate) mod network;
pub(crate) mod observer;
mod offline;
pub(crate) mod operator;
pub mod outcome;
pub(crate) mod process;
pub(crate) mod random;
pub mod real_time;
pub mod report;
mod rights;
mod signer;
pub(crate) mod simulation;
mod socket;
mod space;

pub(crate) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

pub(crate) fn ensure(holds: bool, otherwise: &str) -> Result {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}
