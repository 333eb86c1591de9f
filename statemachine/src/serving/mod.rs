//! Decides whether a shard is served, since when it is not, and why. Every report reads this one result.
//!
//! [`Facts::outage`] decides from records alone, so it also runs over the history. [`Judge`] applies it to a state.
//! The leader's [`Observer`] turns heartbeats into the observations that those records lack.
//!
//! Nothing here moves a shard or grants a lease. Times are wall-clock ms, unless they are called mesh time.

mod facts;
mod judge;
mod merge;
mod observer;
mod outage;
mod pass;
mod paused;
mod reported;
mod resumption;
mod stored;
mod tracks;
mod traffic;
mod unwatched;

pub use self::{
    facts::Facts,
    judge::{Coverage, Group, Judge, Survey},
    observer::Observer,
    outage::{LONG_MS, Outage, State, grace_ms},
    pass::{Input, Live},
    traffic::Traffic,
};
pub use crate::record::Cause;

/// The feature level from which observations are replicated.
pub const LEVEL: u32 = 5;
