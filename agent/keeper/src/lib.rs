//! Starts, signals and kills the processes of a service, and proves their end.
//!
//! Each command runs under a *keeper*, a small process between the agent and the command. `inside` has the code that runs
//! in a keeper, `parent` has the agent's side, and `order` has the messages between the two.
//!
//! This crate must know nothing of shards, keys or requests.

mod error;
mod inheritance;
mod inside;
mod kernel;
mod order;
mod parent;
mod procfs;
mod proof;

pub use self::{
    error::Error,
    inside::{
        KILLED,
        log::Lines,
        spawner::{SPAWNER_ARGUMENT, run_spawner},
    },
    order::Program,
    parent::{child::Child, children::supervise, foreign, signals},
};
