//! Shard maps, moves, drains and the rebalancer.

mod api;
mod drain_steps;
mod drain_workflow;
mod elastic;
mod fleet;
mod live_move;
mod many_namespaces;
mod moves;
mod operator_session;
mod placed;
mod rebalance;
mod scorer_sample;
