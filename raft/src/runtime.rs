//! Support for the running code of every layer: tasks, threads, trace spans and the simulation's switches.

pub(crate) mod blocking;
pub(crate) mod task;
pub mod traces;
