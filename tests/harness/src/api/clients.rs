//! SDK clients and low-level callers for the principals of a mesh.

use std::{net::SocketAddr, time::Duration};

use api_client::{
    CallOptions, Client, Consistency, Context, Endpoint,
    context::{Environment, Flags},
};

use super::wire::{Caller, Tls, Wire, runtime};
use crate::Mesh;

/// Runs a future of the SDK.
pub fn wait<T>(work: impl Future<Output = T>) -> T {
    runtime().block_on(work)
}

/// Returns an SDK client for `who` that knows all nodes.
pub fn client(mesh: &Mesh, who: &str) -> Client {
    builder(mesh, who).build().unwrap()
}

/// Returns the builder behind [`client`].
pub fn builder(mesh: &Mesh, who: &str) -> api_client::Builder {
    let flags = Flags {
        context: Some(mesh.context(who)),
        ..Flags::default()
    };
    let context = Context::load(&flags, &Environment::default()).unwrap();
    api_client::Builder::from_context(&context).unwrap()
}

/// Returns call options for a local read from one node.
pub fn only(mesh: &Mesh, node: u64) -> CallOptions {
    let endpoint: Endpoint = mesh.node(node).unwrap().api.parse().unwrap();
    CallOptions {
        only: Some(endpoint),
        once: true,
        stay: true,
        consistency: Some(Consistency::Local),
        timeout: Some(Duration::from_secs(5)),
        ..CallOptions::default()
    }
}

/// Returns a TLS configuration without a client certificate.
pub fn tls(mesh: &Mesh) -> Tls {
    Tls::new(&std::fs::read(&mesh.info().ca).unwrap(), None)
}

/// Returns a caller of one node as `who`.
pub fn caller(mesh: &Mesh, node: u64, wire: Wire, who: &str) -> Caller {
    let tokens = mesh.info().tokens.by_name();
    Caller::new(&mesh.node(node).unwrap().api, wire, tls(mesh)).bearer(tokens[who])
}

/// A caller of a node that forwards changes to the leader.
pub fn forwarding_caller(mesh: &Mesh, node: u64, wire: Wire) -> Caller {
    caller(mesh, node, wire, "admin").with("mesh-route", "forward")
}

/// Returns the address of a node's API.
pub fn address(mesh: &Mesh, node: u64) -> SocketAddr {
    let api = &mesh.node(node).unwrap().api;
    api.strip_prefix("https://").unwrap().parse().unwrap()
}
