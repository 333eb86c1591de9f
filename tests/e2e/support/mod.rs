//! Helpers that several subjects use.

pub mod host;
pub mod peers;
pub mod purging;
pub mod shared;
pub mod views;
pub mod watchers;
pub mod wire;
pub mod world;
