//! The rebalancer's pure logic: policies, the planner, the resizing of elastic shards, the controller's decisions,
//! and the execution of plans.
//!
//! The planner and the controller run on the leader and read load reports. Their results enter the log as data, so apply
//! needs neither a report nor a scorer.

pub mod control;
pub(crate) mod due;
pub(crate) mod eligibility;
pub(crate) mod execute;
pub(crate) mod lifecycle;
pub mod planner;
pub(crate) mod policy;
mod resize;
pub(crate) mod rollback;
mod sentences;
mod window;

pub use self::{
    eligibility::crowds_zone,
    execute::next_move_waits_for,
    lifecycle::starts_unattended,
    policy::{Policy, healthy_copies},
    window::Window,
};
