//! Starts, confines, signals and kills the processes of a service, and proves their end.
//!
//! Each command runs under a *keeper*, a small process between the agent and the command. `inside` has the code that runs
//! in a keeper, and `parent` has the agent's side. `order` and `report` have the messages between the two.
//!
//! This crate must know nothing of shards, keys or requests.

mod confinement;
mod error;
mod inheritance;
mod inside;
mod kernel;
mod order;
mod parent;
mod procfs;
mod program;
mod proof;
mod report;

pub use self::{
    confinement::{Confinement, check_confinement},
    error::Error,
    inside::{
        KILLED,
        log::Lines,
        spawner::{SPAWNER_ARGUMENT, run_spawner},
    },
    parent::{child::Child, children::supervise, foreign, signals, usage::Usage},
    program::{Output, Program},
};
