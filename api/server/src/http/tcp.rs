//! One connection: HTTP/2 or HTTP/1.1 as the client speaks, with a bound on everything that can be left hanging.

use std::{convert::Infallible, sync::Arc, time::Duration};

use http::{HeaderValue, Request, Version, header};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use raft::env::{BoxStream, Transport};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{
    CLOSE_WITHIN, FLUSH_WITHIN, LAST_REQUEST_WITHIN,
    coalesce::{self, CopySmallBodies},
};
use crate::{
    Config,
    limits::{
        activity::MonitoredStream,
        connection::{Connection, Verdict},
    },
    pipeline::Pipeline,
    telemetry::metrics::CutLabels,
    wire::body::IncomingBody,
};

/// How long a client that was told to leave may be silent while nothing is under way. One that is there answers within a round
/// trip.
const SILENT_WITHIN: Duration = Duration::from_secs(2);

/// How far a connection is on its way out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    /// The next answer is the last one.
    LastRequest,
    /// The client was told; what is under way is finished.
    Leaving,
}

/// Serves connections by the protocol that their clients have negotiated.
pub(crate) struct Protocols {
    /// Expects HTTP/2 from the first byte. While the protocol is still being found out, a connection cannot be closed in good
    /// order: the client would not learn whether its first request was taken.
    h2: Builder<TokioExecutor>,
    /// Goes by the first bytes.
    any: Builder<TokioExecutor>,
}

impl Protocols {
    pub(crate) fn new(config: &Config) -> Self {
        let any = builder(config);
        Self {
            h2: any.clone().http2_only(),
            any,
        }
    }

    fn of(&self, negotiated: Option<Transport>) -> &Builder<TokioExecutor> {
        match negotiated {
            Some(Transport::H2) => &self.h2,
            Some(Transport::H1 | Transport::H3 | Transport::Raft) | None => &self.any,
        }
    }
}

fn builder(config: &Config) -> Builder<TokioExecutor> {
    let ms = Duration::from_millis;
    let (limits, deadlines) = (&config.limits, &config.deadlines);
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        // hyper counts from the end of the last request on, waiting included: what is stricter is looked after by
        // `Connection::look`, which counts a head that does not end as idleness.
        .header_read_timeout(ms(deadlines.idle_ms))
        .max_headers(limits.headers_max)
        // Keeps pieces of answers as they are until they are written, so that what is held for them is held that long.
        .writev(true)
        // Holds the whole head, so it bounds the head; hyper asks for at least 8 KiB.
        .max_buf_size(usize::try_from(limits.header_bytes_max).unwrap_or(usize::MAX).max(8192));
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams_per_connection_max)
        .max_header_list_size(limits.header_bytes_max)
        .initial_stream_window_size(256 * 1024)
        .initial_connection_window_size(2 * 1024 * 1024)
        .max_send_buf_size(256 * 1024)
        .keep_alive_interval(ms(deadlines.ping_interval_ms))
        .keep_alive_timeout(ms(deadlines.ping_timeout_ms));
    builder
}

/// Serves a connection until it ends, has been idle for too long, or the server stops.
pub(crate) async fn run(
    pipeline: Arc<Pipeline>,
    protocols: Arc<Protocols>,
    stream: BoxStream,
    connection: Connection,
    stop: CancellationToken,
) {
    let connection = Arc::new(connection);
    let deadlines = &pipeline.core.config.deadlines;
    let shutdown = Duration::from_millis(deadlines.shutdown_ms);
    let service = {
        let (pipeline, connection, stop) = (Arc::clone(&pipeline), Arc::clone(&connection), stop.clone());
        service_fn(move |request: Request<Incoming>| {
            let (pipeline, connection, stop) = (Arc::clone(&pipeline), Arc::clone(&connection), stop.clone());
            let multiplexed = request.version() == Version::HTTP_2;
            let request = request.map(IncomingBody::from);
            // Boxed, so that its memory is given back when the answer begins: an answer may last for days.
            Box::pin(async move {
                let mut response = pipeline.serve(&connection, request).await;
                if stop.is_cancelled() && !multiplexed {
                    let close = HeaderValue::from_static("close");
                    response.headers_mut().insert(header::CONNECTION, close);
                }
                Ok::<_, Infallible>(response)
            })
        })
    };
    let stream = MonitoredStream::new(stream, Arc::clone(&connection.activity));
    let protocol = protocols.of(connection.info.transport);
    let serving = protocol.serve_connection(TokioIo::new(CopySmallBodies::new(stream)), service);
    tokio::pin!(serving);
    let cut = |reason| pipeline.core.metrics.cut.get_or_create(&CutLabels { reason }).inc();
    let over = &pipeline.core.over;
    let mut phase = Phase::Open;
    // When to look again, and when to close it by force once it is leaving.
    let (mut look, mut close) = (Instant::now(), Instant::now());
    let mut given_up = false;
    let standing = connection.standing();
    loop {
        tokio::select! {
            ended = coalesce::drive(serving.as_mut(), &connection.activity) => {
                if let Err(error) = ended {
                    cut("error");
                    tracing::debug!(address = %connection.info.peer, %error, "a connection ended badly");
                }
                return;
            }
            () = stop.cancelled(), if phase == Phase::Open => {
                if connection.info.transport == Some(Transport::H2) {
                    serving.as_mut().graceful_shutdown();
                    (phase, look) = (Phase::Leaving, Instant::now() + SILENT_WITHIN);
                    close = Instant::now() + shutdown + FLUSH_WITHIN;
                } else {
                    (phase, look) = (Phase::LastRequest, Instant::now() + LAST_REQUEST_WITHIN);
                }
            }
            () = over.cancelled(), if !given_up => {
                serving.as_mut().graceful_shutdown();
                (phase, look) = (Phase::Leaving, Instant::now() + FLUSH_WITHIN);
                (close, given_up) = (look, true);
            }
            () = standing.withdrawn(), if phase == Phase::Open => {
                // What is under way was asked for while the certificate counted, and is answered.
                cut("withdrawn");
                serving.as_mut().graceful_shutdown();
                (phase, look) = (Phase::Leaving, Instant::now() + SILENT_WITHIN);
                close = Instant::now() + shutdown;
            }
            () = sleep_until(look) => match phase {
                Phase::Leaving if look >= close || connection.is_silent(SILENT_WITHIN) => return,
                Phase::Leaving => look = close.min(Instant::now() + SILENT_WITHIN),
                Phase::LastRequest => {
                    serving.as_mut().graceful_shutdown();
                    (phase, look) = (Phase::Leaving, Instant::now() + SILENT_WITHIN);
                    close = Instant::now() + shutdown + FLUSH_WITHIN;
                }
                Phase::Open => match connection.look(deadlines) {
                    Verdict::Fine(until) => look = until,
                    Verdict::Idle => {
                        cut("idle");
                        serving.as_mut().graceful_shutdown();
                        (phase, look) = (Phase::Leaving, Instant::now() + SILENT_WITHIN);
                        close = Instant::now() + CLOSE_WITHIN;
                    }
                    Verdict::Stalled => {
                        cut("stalled");
                        tracing::info!(address = %connection.info.peer, "a client took nothing of an answer and was cut off");
                        return;
                    }
                },
            }
        }
    }
}
