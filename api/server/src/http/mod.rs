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

/// Time for which a closing connection or listener waits for a client. A live client responds within a round trip.
const SILENT_WITHIN: Duration = Duration::from_secs(2);
