//! Replication and failover between regions, on the built programs (F1 to F9).

mod drill;
mod fleet;
mod operator;
mod partition;
mod refounded;
mod refusals;
mod upgraded;
mod writer;
