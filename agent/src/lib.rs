//! `mesh agent` and `mesh proxy`: shards, routing and hand-over for a service without an SDK. See `docs/services/agent.md`.
//!
//! The rules of ownership are the Rust SDK's. This crate adds the service's processes (`process`), and assembles them
//! with a relay. Nothing here fences the service's writes: only its store can.

mod address;
mod admin;
mod duration;
mod health;
mod lifecycle;
mod log;
mod options;
mod process;
mod telemetry;

pub use agent_keeper::SPAWNER_ARGUMENT;

pub use self::{
    lifecycle::{run_agent, run_proxy, run_spawner, store_error},
    options::{AgentOptions, PORT_PLACEHOLDER, ProxyOptions},
};
