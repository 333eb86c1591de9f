//! The list of credentials that expire, and the renewal of a host's certificate over the network (ADR 0043).
//!
//! A *host* is a node or the witness. Each host answers one call, whose messages are in `protocol.rs`. Leaders use it
//! to collect the hosts' lists, and `meshkit-node certs renew-all` to find the hosts and install their certificates.

mod host;
mod node;
pub(crate) mod protocol;
mod survey;

pub use host::HostCredentials;
pub(crate) use node::NodeCredentials;
