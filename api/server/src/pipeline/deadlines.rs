//! Request deadlines: the client's timeout, capped by the server's.

use std::time::Duration;

use http::request::Parts as Head;
use proto::{codes::Code, methods::Method};
use tokio::time::Instant;

use crate::{Error, config::Deadlines, wire::headers};

/// Maximum duration of a stream. A client that stops reading is disconnected much sooner.
const STREAM_MAX: Duration = Duration::from_secs(24 * 3600);

/// Returns the deadline of a streaming method, or `None` for a unary one.
pub(super) fn for_stream(head: &Head, method: &Method) -> Result<Option<Instant>, Error> {
    method.form.is_stream().then(|| stream_end(head)).transpose()
}

/// Returns the deadline of a stream: the client's timeout, capped at [`STREAM_MAX`].
pub(super) fn stream_end(head: &Head) -> Result<Instant, Error> {
    let timeout = headers::timeout(&head.headers)?.unwrap_or(STREAM_MAX).min(STREAM_MAX);
    Ok(Instant::now() + timeout)
}

/// Returns the deadline of a request: the client's timeout or the default, capped at the maximum.
pub(super) fn for_request(deadlines: &Deadlines, head: &Head, method: Option<&Method>) -> Result<Instant, Error> {
    let max = Duration::from_millis(deadlines.request_max_ms);
    let requested = headers::timeout(&head.headers)?;
    let default = match method {
        Some(method) if method.name != "GetOperation" => Duration::from_millis(deadlines.request_default_ms),
        // Long polls and streams set their own deadline.
        _ => max,
    };
    let timeout = requested.unwrap_or(default).min(max);
    if timeout.is_zero() {
        Err(deadline_error())
    } else {
        Ok(Instant::now() + timeout)
    }
}

/// Returns the error for a deadline that passed before the request was fully received, or before a read completed.
pub(super) fn deadline_error() -> Error {
    Error::new(
        Code::DeadlineExceeded,
        "the request did not complete before its deadline",
    )
    .hint("nothing was changed: give it more time with `Mesh-Timeout` or `grpc-timeout`")
}
