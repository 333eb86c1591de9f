//! Accepts connections and speaks HTTP/1.1, HTTP/2 and HTTP/3 on them. Every request goes to the pipeline.

mod accept;
mod coalesce;
mod date;
mod h3;
mod tcp;

use std::time::Duration;

pub(crate) use self::accept::{Acceptor, QuicListener, TcpListener};

/// How long a connection that was told to close may take.
const CLOSE_WITHIN: Duration = Duration::from_secs(5);

/// How long the last answers may take to leave once the server has given up what was under way.
const FLUSH_WITHIN: Duration = Duration::from_millis(500);

/// How long an HTTP/1.1 connection stays open when the server stops. It cannot refuse requests as HTTP/2 does with GOAWAY:
/// one that was sent a moment ago is answered, and told to be the last.
const LAST_REQUEST_WITHIN: Duration = Duration::from_millis(250);
