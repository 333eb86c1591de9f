//! Replication and failover between regions, on the built programs.

mod advice;
mod cluster_records;
mod drill;
mod fleet;
mod half_broken;
mod links;
pub(crate) mod operator;
mod partition;
mod refounded;
mod refusals;
mod three_years;
mod writer;
