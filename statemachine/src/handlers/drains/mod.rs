//! Commands that begin, advance and end drains.

mod advance_drain;
mod advance_drain_peers;
pub(super) mod drain_peer;
pub(super) mod drain_peers;
mod expire_drain;
pub(super) mod undrain_peer;
