//! The rebalancer as operators use it (R2 to R9): built programs, and SDK peers that report load.

mod day;
mod runbooks;
mod service;
mod transports;
