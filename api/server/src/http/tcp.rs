//! Serves one HTTP/2 or HTTP/1.1 connection, with a timeout on every wait.

use std::{convert::Infallible, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderValue, Request, Version, header};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use raft::env::{BoxStream, Transport};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{
    CLOSE_WITHIN, FLUSH_WITHIN, SILENT_WITHIN,
    coalesce::{self, CopySmallBodies},
    date,
};
use crate::{
    Config,
    limits::{
        activity::MonitoredStream,
        connection::{Connection, TimeoutStatus},
    },
    pipeline::Pipeline,
    telemetry::metrics::CutLabels,
    wire::{
        body::IncomingBody,
        headers::{REQUEST_ID, REVISION},
    },
};

/// Time for which an HTTP/1.1 connection stays open when the server stops. HTTP/1.1 has no GOAWAY, so a request that
/// was just sent gets a response with `Connection: close`.
const LAST_REQUEST_WITHIN: Duration = Duration::from_millis(250);

/// The shutdown phase of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    /// The next response is the last one.
    LastRequest,
    /// The client was asked to close, and requests in flight finish.
    Draining,
}

/// Serves connections by the protocol that their clients have negotiated.
pub(crate) struct Protocols {
    /// Expects HTTP/2 from the first byte. A connection cannot close gracefully during protocol detection, because the
    /// client would not learn whether its first request was accepted.
    h2: Builder<TokioExecutor>,
    /// Detects the protocol from the first bytes.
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

    pub(super) fn builder_for(&self, negotiated: Option<Transport>) -> &Builder<TokioExecutor> {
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
        // hyper's timer starts at the end of the last request, so it includes idle time. `Connection::check_timeouts`
        // enforces the stricter limits, and counts an incomplete head as idle.
        .header_read_timeout(ms(deadlines.idle_ms))
        .max_headers(limits.headers_max)
        // Keeps response chunks uncopied until they are written, so that their guards live that long.
        .writev(true)
        // The buffer holds the whole head, so it limits the head's size. hyper requires at least 8 KiB.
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

/// Keeps the headers that change with each response out of HPACK's table, which would grow to 12 KiB per connection.
///
/// It sets `Date`, because hyper's would go into the table.
fn skip_header_table(headers: &mut HeaderMap, wall_ms: u64) {
    if let Some(date) = date::header_value(wall_ms) {
        headers.insert(header::DATE, date);
    }
    for (name, value) in headers {
        if name == header::DATE || name == REQUEST_ID || name == REVISION {
            value.set_sensitive(true);
        }
    }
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
            // Boxed, so that its memory is freed when the response begins. A response may stream for days.
            Box::pin(async move {
                let mut response = pipeline.serve(&connection, request).await;
                if multiplexed {
                    skip_header_table(response.headers_mut(), pipeline.core.clock.wall_ms());
                } else if stop.is_cancelled() {
                    let close = HeaderValue::from_static("close");
                    response.headers_mut().insert(header::CONNECTION, close);
                }
                Ok::<_, Infallible>(response)
            })
        })
    };
    let stream = MonitoredStream::new(stream, Arc::clone(&connection.activity));
    let protocol = protocols.builder_for(connection.info.transport);
    let serving = protocol.serve_connection(TokioIo::new(CopySmallBodies::new(stream)), service);
    tokio::pin!(serving);
    let count_close = |reason| pipeline.core.metrics.cut.get_or_create(&CutLabels { reason }).inc();
    let aborted = &pipeline.core.aborted;
    let mut phase = Phase::Open;
    // The time of the next check, and the time of the forced close once shutdown has begun.
    let (mut next_check, mut close) = (Instant::now(), Instant::now());
    let mut is_aborted = false;
    loop {
        tokio::select! {
            result = coalesce::drive(serving.as_mut(), &connection.activity) => {
                if let Err(error) = result {
                    count_close("error");
                    tracing::debug!(address = %connection.info.peer, %error, "connection failed");
                }
                return;
            }
            () = stop.cancelled(), if phase == Phase::Open => {
                if connection.info.transport == Some(Transport::H2) {
                    serving.as_mut().graceful_shutdown();
                    (phase, next_check) = (Phase::Draining, Instant::now() + SILENT_WITHIN);
                    close = Instant::now() + shutdown + FLUSH_WITHIN;
                } else {
                    (phase, next_check) = (Phase::LastRequest, Instant::now() + LAST_REQUEST_WITHIN);
                }
            }
            () = aborted.cancelled(), if !is_aborted => {
                serving.as_mut().graceful_shutdown();
                (phase, next_check) = (Phase::Draining, Instant::now() + FLUSH_WITHIN);
                (close, is_aborted) = (next_check, true);
            }
            reason = connection.must_close(), if phase == Phase::Open => {
                count_close(reason);
                serving.as_mut().graceful_shutdown();
                (phase, next_check) = (Phase::Draining, Instant::now() + SILENT_WITHIN);
                close = Instant::now() + shutdown;
            }
            () = sleep_until(next_check) => match phase {
                Phase::Draining if next_check >= close || connection.is_silent(SILENT_WITHIN) => return,
                Phase::Draining => next_check = close.min(Instant::now() + SILENT_WITHIN),
                Phase::LastRequest => {
                    serving.as_mut().graceful_shutdown();
                    (phase, next_check) = (Phase::Draining, Instant::now() + SILENT_WITHIN);
                    close = Instant::now() + shutdown + FLUSH_WITHIN;
                }
                Phase::Open => match connection.check_timeouts(deadlines) {
                    TimeoutStatus::OpenUntil(until) => next_check = until,
                    TimeoutStatus::Idle => {
                        count_close("idle");
                        serving.as_mut().graceful_shutdown();
                        (phase, next_check) = (Phase::Draining, Instant::now() + SILENT_WITHIN);
                        close = Instant::now() + CLOSE_WITHIN;
                    }
                    TimeoutStatus::Stalled => {
                        count_close("stalled");
                        tracing::info!(address = %connection.info.peer, "closed stalled connection: client is not reading its response");
                        return;
                    }
                },
            }
        }
    }
}
