//! Decides whether a shard is served, since when it is not, and why. Every report reads this one result.
//!
//! [`Facts::outage`] decides from records alone, so it also runs over the history. [`Judge`] applies it to a state.
//! The leader's [`Observer`] turns heartbeats into the observations that those records lack. It follows four rules,
//! which ADR 0039 explains:
//!
//! 1. Served needs a fresh heartbeat (`silence`) and a shard that could start (`stranded`), and a long outage ends only
//!    with evidence (`tracks`).
//! 2. Unserved needs a proof, and lasts as long as the proof (`facts`, `reported`, `complaints`, `leases`).
//! 3. A change of leader is one unwatched period for the whole mesh (`period`).
//! 4. The requests of clients are counted as they ended (`traffic`).
//!
//! Nothing here moves a shard or grants a lease. Times are wall-clock ms, unless they are called mesh time.

mod complaints;
mod entries;
mod facts;
mod judge;
mod key_processes;
mod leases;
mod merge;
mod observer;
mod outage;
mod pass;
mod period;
mod reported;
mod sightings;
mod silence;
mod stored;
mod stranded;
mod tracks;
mod traffic;

pub use statemachine::record::Cause;

pub use self::{
    facts::Facts,
    judge::{Coverage, Group, Judge, Survey},
    key_processes::{FailedKey, KeyProcesses},
    observer::Observer,
    outage::{LONG_MS, Outage, State, grace_ms},
    pass::{Input, Interruption, Live, PASS_AGE_MAX_MS, Watch},
    stored::observations_of_key,
    traffic::{ProxyMeters, Source, Spread, Traffic},
};
