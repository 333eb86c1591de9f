//! Decides when the processes of an agent start and stop.
//!
//! One pure `machine` makes those decisions in every mode, and the `driver` carries them out. A mode only says what its
//! processes exist for, and ties their stops to the moves of shards:
//!
//! - [`PerKey`] has a process for each key that has had a request lately.
//! - [`PerShard`] has a process for each owned shard.
//! - [`Service`] has one process that all keys share.
//!
//! This crate must contain no flags, and no rules of ownership, which are the SDK's.

mod context;
mod driver;
mod health;
mod machine;
mod per_key;
mod per_shard;
mod pool;
mod ports;
mod shared;
mod telemetry;
mod unsaved;

pub use self::{
    context::{Context, NUMBERS_CHANGE, Settings, ShardFilter, placeholder},
    health::{Check, Health, Sickness},
    machine::Reason,
    per_key::{KeyFailure, KeyRef, KeySettings, KeyState, KeyStatus, PerKey, Storage, run_under_keeper},
    per_shard::PerShard,
    pool::{Pool, PoolDrain},
    ports::Port,
    shared::{Departure, Ending, HookSettings, Service, ServiceDuty, SharedSettings},
    telemetry::Figures,
};
