//! The scenarios. Each has its clients, its faults and its invariants.

pub mod cluster;
pub mod rebalance;
pub mod regions;
pub mod services;
