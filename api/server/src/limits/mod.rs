//! Limits on clients: request rate, failed authentications, concurrent requests, and idle or stalled connections.

pub(crate) mod activity;
pub(crate) mod auth_throttle;
pub(crate) mod connection;
pub(crate) mod permits;
pub(crate) mod rate;
