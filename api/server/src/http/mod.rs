//! Accepts connections and speaks HTTP/1.1, HTTP/2 and HTTP/3 on them. Every request goes to the pipeline.

mod accept;
mod coalesce;
mod date;
mod h3;
mod probes;
mod tcp;

use std::time::Duration;

pub(crate) use self::accept::{Acceptor, QuicListener, TcpListener};

/// Time allowed for a graceful close.
const CLOSE_WITHIN: Duration = Duration::from_secs(5);

/// Time allowed for sending the last responses after the server has aborted the requests in flight.
const FLUSH_WITHIN: Duration = Duration::from_millis(500);

/// Time for which an HTTP/1.1 connection stays open when the server stops. HTTP/1.1 has no GOAWAY, so a request that
/// was just sent gets a response with `Connection: close`.
const LAST_REQUEST_WITHIN: Duration = Duration::from_millis(250);
