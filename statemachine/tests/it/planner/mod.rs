//! The rebalancer's planner, on real state and on loads that are estimated from reports.

mod checkers;
mod fleet;
mod guardrails;
mod optimum;
mod properties;
mod scenarios;
