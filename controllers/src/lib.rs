//! A node's control loops. Each reads the replicated state and proposes the next step.
//!
//! A loop takes no input and keeps no essential state in memory. Every state change wakes it, as does a periodic timer.
//! Its proposals are conditional, so duplicates and steps of a deposed leader are rejected. Killing the process at any
//! point loses nothing.
//!
//! The effect of a step is decided by `statemachine` handlers and planners. This crate does not depend on the API.

mod approvals;
mod bootstrap;
mod checkpoint;
mod checkup;
mod controller;
mod describe;
mod drain;
mod driver;
mod joins;
mod keys;
mod loads;
mod local_alarms;
mod minimum_level;
mod namespaces;
mod ports;
mod presence;
mod rebalancer;
mod refusals;
mod retention;
mod serving;
mod shards;
#[cfg(test)]
mod world;

pub use self::{
    checkpoint::Schedule as CheckpointSchedule,
    checkup::MemberMeasurement,
    driver::{Config, LoopStatus, Running, start},
    loads::{CurrentLoads, LoadTracker},
    ports::{ClusterLevels, Signed, Signer, SignerError},
    presence::{HeartbeatResponse, HeartbeatTracker},
    rebalancer::RebalancerHandle,
    refusals::RefusalLog,
};
