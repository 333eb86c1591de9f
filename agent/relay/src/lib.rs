//! The way of a request: to the local service if this peer owns its key, and otherwise to the owner.
//!
//! `routing` makes that choice, `custody` follows the work on each key, `http` has the protocols, and `report` has the
//! metrics and the access log. An agent's processes are behind one trait, [`Backends`]. [`layer`] takes the same way
//! inside a Rust server.
//!
//! This crate must contain no flags, processes or stores. The SDK's feature `tower` depends on it alone.

mod backend;
pub mod custody;
mod http;
mod key;
pub mod layer;
mod report;
mod routing;
mod rule;
mod signals;
mod throttle;

pub use self::{
    backend::{Backend, Backends, Guard, OwnedKey, Progress, Refusal, Upstream, Visit},
    http::{
        client::{Client, Connection, Filter, SendError},
        listener::{Listener, Server},
        replay::Attempt,
        reply::{Body, text},
        sockets::Socket,
        tls::TlsOptions,
    },
    key::check_key_rule,
    report::{Cause, Fault, Metrics, Reporter},
    routing::{Followed, Namespace, NoKey, Preflight, REQUESTS_MAX, Relay, Role, Settings, control, readiness},
    rule::check_request_rule,
    signals::Signals,
    throttle::Throttle,
};
