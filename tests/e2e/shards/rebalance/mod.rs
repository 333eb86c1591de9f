//! The rebalancer as operators use it: built programs, and SDK peers that report load.

mod day;
mod runbooks;
mod service;
mod transports;
