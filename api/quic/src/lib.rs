//! HTTP/3 over QUIC for the API's server and clients. [`Connection`] adapts quinn to `h3`, [`Body`] detects truncated
//! bodies, and [`config`] builds QUIC settings. [`Client`] and [`Requests`] are the client and server ends of a
//! connection. [`Resolver`] finds the addresses to dial.
//!
//! Listeners, limit values and policy belong to `api/server`, `node` and `api/client`.
//!
//! The adapter adds these guarantees to `h3` and quinn:
//! - A send stream that is dropped unfinished is reset, so a truncated message never looks complete.
//! - A stream that ends inside a frame is an error, and so is a body that differs from its `content-length`.
//! - A frame that must be buffered has a size limit, and is assembled in linear time.
//! - A sender can detect that the receiver has cancelled a stream ([`Stops`]).
//! - A server's GOAWAY names exactly the first request that it has not accepted.

mod body;
mod client;
pub mod config;
mod connection;
mod dial;
mod error;
mod frames;
mod resolver;
mod server;
mod socket;
mod stream;

pub use body::Body;
pub use client::Client;
pub use connection::{Connection, Opener};
pub use dial::{ClientConnection, CloseReason, DialError, Dialled, dial};
pub use error::Error;
pub use resolver::{LookupError, Resolver};
pub use server::Requests;
pub use stream::{BidiStream, RecvStream, SendStream, Side, Stopped, Stops};

pub use h3;
pub use quinn;

use rustls::pki_types::CertificateDer;

/// The protocol's name in the TLS handshake.
pub const ALPN: &[u8] = b"h3";

/// Returns the peer's certificates, leaf first. Empty if it presented none.
#[must_use]
pub fn peer_certificates(connection: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    let identity = connection.peer_identity();
    let identity = identity.and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok());
    identity.map_or_else(Vec::new, |identity| *identity)
}
