//! Listeners, authentication, gRPC services and the REST that is derived from the contract.
//!
//! Owns everything between an accepted byte stream and consensus: HTTP, who the caller is and what they hold, limits
//! and deadlines, the services, and the conversion of every refusal into a status or a problem document. Each RPC is
//! implemented once, as a gRPC service; REST is transcoded from the contract's descriptors and calls the same
//! services in process.
//!
//! Deliberately does not own: sockets and TLS (the node's [`raft::env::Listen`] and [`raft::env::Dial`]), loops that
//! only a leader runs (see [`ports`]), rules of the domain (the state machine's), and the contract (`proto`).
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
//! Calls between clusters leave this path after stage 2, for `pipeline/link.rs`.
//!
//! # Layers
//!
//! A module imports only modules that come after it in this list: `server`, `http`, `pipeline`, `services`, `watch`,
//! `rest`, `mutate`, `core`, `read`, `call`, `auth`, `wire`, `limits`, `telemetry`, `ports`, `config`, `error`.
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
    auth::{AuthConfig, Authenticator, Binding, ClientCertificates, InvalidAuth, JwtConfig, Principal},
    config::{Config, Deadlines, Limits},
    error::Error,
    read::cursor,
    rest::openapi,
    server::{Parts, Server},
    telemetry::metrics,
    wire::{headers, join_token, transport},
};
