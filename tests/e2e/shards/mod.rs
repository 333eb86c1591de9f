//! Shard maps, moves, drains and the rebalancer.

mod api;
mod drain_steps;
mod drain_workflow;
mod elastic;
mod fleet;
mod moves;
mod operator_session;
mod rebalance;
mod scorer_sample;
