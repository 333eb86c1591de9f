//! The API server: listeners, authentication, gRPC services, and REST derived from the contract.
//!
//! This crate handles everything between an accepted byte stream and consensus: HTTP, authentication, authorisation,
//! limits, deadlines, the services and error conversion. Each RPC is implemented once, as a gRPC service. REST is
//! transcoded using the contract's descriptors, and calls the same services in process.
//!
//! It must not contain:
//!
//! - sockets and TLS (the node's [`raft::env::Listen`] and [`raft::env::Dial`])
//! - loops that only a leader runs (see [`ports`])
//! - domain rules (the state machine)
//! - the contract (`proto`)
//!
//! # Path of a request
//!
//! [`Server`] builds the stages. A request passes them in this order:
//!
//! | Stage | File | Job |
//! |---|---|---|
//! | 1. Accept | `http/accept.rs` | accepts a connection within the connection limits |
//! | 2. HTTP | `http/tcp.rs`, `http/h3.rs` | reads requests and calls `Pipeline::serve` in `pipeline/mod.rs` |
//! | 3. Target | `pipeline/target.rs` | maps the path to an RPC or a system page |
//! | 4. Authenticate | `pipeline/authenticate.rs` | identifies the caller, with `auth/` |
//! | 5. Authorize | `pipeline/authorize.rs` | applies the caller's `limits/`, then checks the scope |
//! | 6. Route | `pipeline/regions.rs`, `pipeline/route.rs` | serves locally, or forwards to the active cluster or the leader |
//! | 7. Dispatch | `pipeline/dispatch.rs` | transcodes REST with `rest/`, then calls a service or opens a `watch/` |
//! | 8. Service | `services/` | implements the RPC with `read/` or `mutate/` |
//! | 9. Respond | `pipeline/mod.rs` | turns an [`Error`] into a response and writes the access log |
//!
//! Calls between clusters leave this path after stage 2, for `pipeline/link.rs` or `pipeline/credentials.rs`.
//!
//! # Layers
//!
//! A module imports only modules that come after it in the following order.
//!
//! Layers: `server`, `http`, `pipeline`, `services`, `watch`, `rest`, `mutate`, `core`, `read`, `call`, `auth`, `wire`,
//! `limits`, `telemetry`, `ports`, `config`, `error`.
//!
//! State that several stages need is in `core`. Any other state belongs to the stage that uses it.

pub mod auth;
pub mod config;
pub mod error;
pub mod ports;

mod call;
mod core;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout, clippy::print_stderr)]
mod fuzz;
mod http;
mod limits;
mod mutate;
mod pipeline;
mod read;
mod rest;
mod server;
mod services;
mod telemetry;
mod watch;
mod wire;

pub use self::{
    auth::{
        AuthConfig, Authenticator, Binding, ClientCertificates, InvalidAuth, JwtConfig, Principal, ProviderConfig,
        ProviderGrant, check_scope,
    },
    config::{Config, Deadlines, Limits},
    error::Error,
    read::cursor,
    rest::openapi,
    server::{Parts, Server},
    telemetry::metrics,
    wire::{headers, join_token, transport},
};
