//! `mesh agent` and `mesh proxy`: shards, routing and hand-over for a service without an SDK. See `docs/services/agent.md`.
//!
//! This crate turns the flags (`options`) into one `mode`, and assembles the crates below it (`lifecycle`): the relay for
//! requests, the supervisor and the keeper for processes, and the store for folders. The rules of ownership are the Rust SDK's.

mod address;
mod admin;
mod confinement;
mod duration;
mod keys;
mod lifecycle;
mod log;
mod mode;
mod options;
mod threads;

pub use agent_keeper::SPAWNER_ARGUMENT;
pub use agent_supervisor::placeholder::PORT as PORT_PLACEHOLDER;

pub use self::{
    lifecycle::{run_agent, run_proxy, run_spawner, store_error},
    options::{AgentOptions, ProxyOptions},
};
