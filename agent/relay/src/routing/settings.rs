//! The limits of a relay, and its treatment of requests without a key.

use std::{num::NonZeroUsize, time::Duration};

/// The default of [`Settings::requests_max`].
pub const REQUESTS_MAX: NonZeroUsize = NonZeroUsize::new(10_000).unwrap();

/// The limits of a relay.
pub struct Settings {
    /// The fate of a request without a key.
    pub no_key: NoKey,
    /// The fate of a browser's preflight without a key.
    pub preflight: Preflight,
    /// The number of unanswered requests beyond which further ones get 503.
    pub requests_max: usize,
    /// The longest wait for a key's owner.
    pub hold: Duration,
    /// The longest wait for running requests at a move.
    pub drain: Duration,
    /// The longest wait from the end of a request to the start of its response.
    pub response_timeout: Duration,
    /// The path of the service's hooks. A request for it, or for a path below it, gets 403.
    pub refused_path: Option<String>,
}

/// The fate of a request without a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoKey {
    /// It gets 400.
    Refuse,
    /// The service of any instance gets it.
    Local,
    /// The relay makes a new key.
    Mint,
}

/// The process that answers a browser's CORS preflight without a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Preflight {
    /// This peer's one service.
    Local,
    /// The process to which its path would lead as a key.
    ByPath,
    /// None, because that would start a process for a key that does not exist.
    Refused,
}
