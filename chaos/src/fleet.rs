//! The simulated peers.

pub use ::fleet::{load, ownership, peer};
