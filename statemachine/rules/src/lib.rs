//! Rules that the state machine and the SDK must apply alike. With them here, the SDK builds without the state machine.
//!
//! This crate is pure, and holds no state and no encoding.

pub mod hash;
pub mod selector;

/// Maximum number of shards whose load one heartbeat reports.
pub const HOTTEST_MAX: usize = 16;
