//! Limits on clients: request rate, concurrent requests, and idle or stalled connections.

pub(crate) mod activity;
pub(crate) mod connection;
pub(crate) mod permits;
pub(crate) mod rate;
