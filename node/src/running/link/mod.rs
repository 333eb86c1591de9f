//! The transport between clusters, and from a cluster to the witness: unary gRPC calls under mutual TLS.
//!
//! A connection starts as HTTP/2 through [`Dial`](raft::env::Dial), so a simulation runs the same code. In production an
//! HTTP/3 connection replaces it if UDP gets through. No call ever waits for UDP.

pub mod attestation;
mod connection;
mod pool;

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use raft::env::PeerIdentity;

pub use attestation::Attestation;
pub(crate) use connection::Connector;
pub(crate) use pool::Pool;

/// Optional features of the link. The default is HTTP/2 without attestation.
#[derive(Clone, Default)]
pub struct Options {
    /// Opens HTTP/3 connections.
    pub quic: Option<Arc<dyn QuicDial>>,
    /// This node's statement, and the authorities that it requires.
    pub attestation: Attestation,
}

/// Opens HTTP/3 connections to nodes of this mesh.
pub trait QuicDial: Send + Sync + 'static {
    /// Connects to `address`, which is an address of `host`. The caller sets a deadline and checks the identity.
    fn dial_quic<'a>(
        &'a self,
        host: &'a str,
        address: std::net::SocketAddr,
    ) -> BoxFuture<'a, io::Result<(api_quic::Client, PeerIdentity)>>;
}

/// Checks that the certificate from a connection's handshake is still valid and trusted.
pub(crate) fn check_certificate(identity: &PeerIdentity, now_s: u64) -> Result<(), String> {
    let uri = &identity.uri;
    if identity.has_expired(now_s) {
        let why = crate::certs::describe_expired(identity.not_after_s.unwrap_or_default());
        return Err(format!("the certificate of {uri} {why}"));
    }
    if identity.status.is_revoked() {
        return Err(format!(
            "the authority that signed the certificate of {uri} was removed from `tls.ca_file`"
        ));
    }
    Ok(())
}
