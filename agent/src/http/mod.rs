//! HTTP/1.1, HTTP/2, gRPC and WebSocket. Nothing here knows of shards.

pub(crate) mod client;
pub(crate) mod headers;
pub(crate) mod listener;
pub(crate) mod replay;
pub(crate) mod reply;
pub(crate) mod tls;
pub(crate) mod websocket;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Returns the innermost cause of an error. The outer ones name only the library's layers.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}
