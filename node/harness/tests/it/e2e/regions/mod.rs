//! Replication and failover between regions, on the built programs.

mod advice;
mod drill;
mod fleet;
mod operator;
mod partition;
mod refounded;
mod refusals;
mod upgraded;
mod writer;
