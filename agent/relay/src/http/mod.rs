//! HTTP/1.1, HTTP/2, gRPC and WebSocket. Nothing here knows of shards.

mod abort;
pub(crate) mod client;
pub(crate) mod contact;
mod empty_data;
mod frames;
pub(crate) mod framing;
pub(crate) mod headers;
mod http2;
pub(crate) mod incoming;
pub(crate) mod listener;
pub(crate) mod pipe;
mod pool;
pub(crate) mod replay;
pub(crate) mod reply;
pub(crate) mod sockets;
pub(crate) mod tls;
pub(crate) mod websocket;

use bytes::Bytes;
use http_body_util::{BodyExt as _, combinators::UnsyncBoxBody};

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub(crate) type BoxBody = UnsyncBoxBody<Bytes, BoxError>;

/// The body of a request or response of any server or client.
pub trait ByteBody: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static {}

impl<B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static> ByteBody for B {}

pub(crate) fn boxed(body: impl ByteBody) -> BoxBody {
    body.map_err(Into::into).boxed_unsync()
}

/// Returns the innermost cause of an error. The outer ones name only the library's layers.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}
