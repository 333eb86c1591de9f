//! Shard maps, moves, drains and the rebalancer.

mod api;
pub mod drain_steps;
pub mod drain_workflow;
mod fleet;
pub mod moves;
mod operator_session;
mod rebalance;
mod scorer_sample;
