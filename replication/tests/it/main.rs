//! Integration tests of replication, fencing and failover.

#![allow(clippy::unwrap_used)]

mod failover;
mod lag;
mod model;
mod stream;
mod tails;
mod world;
