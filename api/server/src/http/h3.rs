//! Serves one HTTP/3 connection through the same pipeline as TCP, with a timeout on every wait.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use api_quic::{
    Body, SendStream, Side, Stopped, Stops,
    h3::{
        error::{Code, ConnectionError, StreamError},
        quic::ConnectionErrorIncoming,
        server::{RequestResolver, RequestStream},
    },
    quinn,
};
use http::{Response, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{CLOSE_WITHIN, FLUSH_WITHIN, date};
use crate::{
    config::Config,
    limits::connection::{Connection, TimeoutStatus},
    pipeline::Pipeline,
    telemetry::metrics::CutLabels,
    wire::{
        body::IncomingBody,
        outgoing::{ResponseBody, ResponseChunk},
    },
};

/// Maximum number of aborted, malformed or oversized request heads per connection. The library keeps an id for each
/// until the connection closes. Well-behaved clients rarely cause them.
const FAULTS_MAX: usize = 1_000;
/// Header blocks are buffered up to this multiple of the size limit. An oversized block within that gets an error
/// response; a larger one is aborted.
const HEADER_BLOCKS: usize = 2;
/// Time for a client to read the last data and close the connection itself, in addition to network delay.
const LINGER: Duration = Duration::from_millis(250);
/// Time for which requests are still accepted after GOAWAY, in addition to network delay. The client may have sent some
/// before receiving it.
const GOAWAY_GRACE: Duration = Duration::from_millis(50);

type Incoming = api_quic::Requests<ResponseChunk>;

/// State shared by the requests of one connection.
struct Requests {
    pipeline: Arc<Pipeline>,
    connection: Arc<Connection>,
    stops: Stops,
    running: TaskTracker,
    faults: AtomicUsize,
}

/// Drives one connection.
struct ConnectionDriver {
    incoming: Incoming,
    requests: Arc<Requests>,
    quic: quinn::Connection,
    phase: Phase,
    /// The time of the next check.
    next_check: Instant,
    /// The time at which the connection is forcibly closed, once shutdown has begun.
    close_at: Instant,
    is_aborted: bool,
}

/// The shutdown phase of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    /// The client was asked to send no more requests.
    GoAwaySent,
    /// Further requests are refused, and those in flight finish.
    Draining,
}

/// The next action on a connection.
enum Step {
    Continue,
    /// Send GOAWAY. Requests in flight have this long to finish.
    GoAway(Duration),
    /// Refuse further requests.
    Refuse,
    /// No request is in flight any more.
    Drained,
    Close(Code),
}

/// Serves a connection until it ends, has been idle for too long, or the server stops.
pub(crate) async fn run(
    pipeline: Arc<Pipeline>,
    quic: quinn::Connection,
    connection: Connection,
    stop: CancellationToken,
) {
    let Some(mut driver) = ConnectionDriver::begin(pipeline, &quic, connection).await else {
        return close(&quic, Code::H3_CLOSED_CRITICAL_STREAM);
    };
    let code = loop {
        match driver.step(&stop).await {
            Step::Continue => {}
            Step::GoAway(within) if driver.go_away(within).await => {}
            Step::Refuse if driver.refuse().await => {}
            Step::GoAway(_) | Step::Refuse => break Code::H3_NO_ERROR,
            Step::Drained => {
                // Closing discards undelivered data, and QUIC does not report whether it was delivered. Meanwhile,
                // `next` rejects late requests.
                let closed = async { tokio::join!(driver.incoming.next(), quic.closed()) };
                let _ = timeout(LINGER + 4 * quic.rtt(), closed).await;
                break Code::H3_NO_ERROR;
            }
            Step::Close(code) => break code,
        }
    };
    close(&quic, code);
}

impl ConnectionDriver {
    async fn begin(pipeline: Arc<Pipeline>, quic: &quinn::Connection, connection: Connection) -> Option<Self> {
        let max = header_block_max(&pipeline.core.config);
        let adapted = api_quic::Connection::new(quic.clone(), Side::Server, max);
        let handshake = Incoming::begin(adapted, max as u64);
        let Ok(Ok(incoming)) = timeout(CLOSE_WITHIN, handshake).await else {
            let cut = &pipeline.core.metrics.cut;
            cut.get_or_create(&CutLabels { reason: "error" }).inc();
            return None;
        };
        let requests = Requests {
            pipeline,
            connection: Arc::new(connection),
            stops: incoming.stops(),
            running: TaskTracker::new(),
            faults: AtomicUsize::new(0),
        };
        Some(Self {
            incoming,
            requests: Arc::new(requests),
            quic: quic.clone(),
            phase: Phase::Open,
            next_check: Instant::now(),
            close_at: Instant::now(),
            is_aborted: false,
        })
    }

    /// Waits for the next event.
    async fn step(&mut self, stop: &CancellationToken) -> Step {
        let core = &self.requests.pipeline.core;
        let shutdown = Duration::from_millis(core.config.deadlines.shutdown_ms);
        tokio::select! {
            next = self.incoming.next() => match next {
                Ok(Some(resolver)) => self.requests.spawn_request(resolver),
                // The client is closing, and every request has its response.
                Ok(None) => Step::Drained,
                Err(error) => {
                    if is_unclean_close(&error) {
                        self.requests.count_close("error");
                        tracing::debug!(address = %self.requests.connection.info.peer, %error, "connection failed");
                    }
                    Step::Close(Code::H3_NO_ERROR)
                }
            },
            () = self.requests.running.wait(), if self.phase == Phase::Draining => Step::Drained,
            () = stop.cancelled(), if self.phase == Phase::Open => Step::GoAway(shutdown + FLUSH_WITHIN),
            () = core.aborted.cancelled(), if !self.is_aborted => {
                self.is_aborted = true;
                self.close_at = Instant::now() + FLUSH_WITHIN;
                Step::Refuse
            }
            reason = self.requests.connection.must_close(), if self.phase == Phase::Open => {
                self.requests.count_close(reason);
                Step::GoAway(shutdown)
            }
            () = sleep_until(self.next_check) => self.on_timer(),
        }
    }

    fn on_timer(&mut self) -> Step {
        match self.phase {
            Phase::Open => {}
            Phase::GoAwaySent => return Step::Refuse,
            // Incomplete responses are lost with the connection, so the close must not look clean.
            Phase::Draining => return Step::Close(Code::H3_INTERNAL_ERROR),
        }
        match self
            .requests
            .connection
            .check_timeouts(&self.requests.pipeline.core.config.deadlines)
        {
            TimeoutStatus::OpenUntil(until) => {
                self.next_check = until;
                Step::Continue
            }
            TimeoutStatus::Idle => {
                self.requests.count_close("idle");
                Step::GoAway(CLOSE_WITHIN)
            }
            TimeoutStatus::Stalled => {
                self.requests.count_close("stalled");
                let address = self.requests.connection.info.peer;
                tracing::info!(%address, "closed stalled connection: client is not reading its response");
                Step::Close(Code::H3_EXCESSIVE_LOAD)
            }
        }
    }

    /// Asks the client to send no more requests. Returns false if GOAWAY cannot be sent.
    async fn go_away(&mut self, within: Duration) -> bool {
        self.phase = Phase::GoAwaySent;
        self.close_at = Instant::now() + within;
        self.next_check = self.close_at.min(Instant::now() + GOAWAY_GRACE + 2 * self.quic.rtt());
        matches!(
            timeout(CLOSE_WITHIN.min(within), self.incoming.announce_shutdown()).await,
            Ok(Ok(()))
        )
    }

    /// Refuses further requests, which the client may send elsewhere. Returns false if GOAWAY cannot be sent.
    async fn refuse(&mut self) -> bool {
        self.phase = Phase::Draining;
        self.next_check = self.close_at;
        self.requests.running.close();
        matches!(
            timeout(FLUSH_WITHIN, self.incoming.reject_new_requests()).await,
            Ok(Ok(()))
        )
    }
}

/// Closes a connection that exceeds a limit.
pub(crate) fn refuse(quic: &quinn::Connection) {
    close(quic, Code::H3_EXCESSIVE_LOAD);
}

fn close(quic: &quinn::Connection, code: Code) {
    quic.close(u32::try_from(code.value()).unwrap_or_default().into(), b"");
}

/// Returns the byte limit for one buffered header block, and for all incomplete blocks together.
fn header_block_max(config: &Config) -> usize {
    (config.limits.header_bytes_max as usize).saturating_mul(HEADER_BLOCKS)
}

/// Returns true unless the client closed the connection cleanly.
fn is_unclean_close(error: &ConnectionError) -> bool {
    let closed = matches!(
        error,
        ConnectionError::Remote {
            0: ConnectionErrorIncoming::ApplicationClose { error_code: 0 },
            ..
        }
    );
    !closed && !error.is_h3_no_error()
}

impl Requests {
    fn count_close(&self, reason: &'static str) {
        let cut = &self.pipeline.core.metrics.cut;
        cut.get_or_create(&CutLabels { reason }).inc();
    }

    /// Starts a request, unless the connection has had too many faulty ones.
    fn spawn_request(self: &Arc<Self>, resolver: RequestResolver<api_quic::Connection, ResponseChunk>) -> Step {
        if self.faults.load(Ordering::Relaxed) > FAULTS_MAX {
            self.count_close("faults");
            let address = self.connection.info.peer;
            tracing::info!(%address, "closed connection: too many aborted or malformed requests");
            return Step::Close(Code::H3_EXCESSIVE_LOAD);
        }
        self.running.spawn(Arc::clone(self).serve_request(resolver));
        Step::Continue
    }

    async fn serve_request(self: Arc<Self>, resolver: RequestResolver<api_quic::Connection, ResponseChunk>) {
        let deadlines = &self.pipeline.core.config.deadlines;
        let within = Duration::from_millis(deadlines.idle_ms.min(deadlines.idle_anonymous_ms));
        let Ok(Ok((request, stream))) = timeout(within, resolver.resolve_request()).await else {
            self.faults.fetch_add(1, Ordering::Relaxed);
            return;
        };
        let Some(mut stopped) = self.stops.take(stream.id()) else {
            return;
        };
        let (send, receive) = stream.split();
        let body = Body::of_request(receive, request.headers());
        let request = request.map(|()| IncomingBody::from(body));
        let result = tokio::select! {
            mut response = self.pipeline.serve(&self.connection, request) => {
                if let Some(date) = date::header_value(self.pipeline.core.clock.wall_ms()) {
                    response.headers_mut().insert(header::DATE, date);
                }
                write_response(send, response, &mut stopped).await
            }
            // The client cancelled the request. Returning drops the handler.
            () = &mut stopped => return,
        };
        match result {
            // The request stays in flight until the whole response has arrived. The new task holds no other resources.
            Ok(true) => drop(self.running.spawn(stopped)),
            Ok(false) => {}
            Err(error) => {
                tracing::debug!(address = %self.connection.info.peer, %error, "cannot send complete response");
            }
        }
    }
}

/// Sends a response, and returns true if all of it was sent. Otherwise the stream is reset, so that a partial response
/// does not look complete.
async fn write_response(
    mut send: RequestStream<SendStream<ResponseChunk>, ResponseChunk>,
    response: Response<ResponseBody>,
    stopped: &mut Stopped,
) -> Result<bool, StreamError> {
    let (mut head, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact().filter(|_| !body.is_end_stream())
        && !head.headers.contains_key(header::CONTENT_LENGTH)
    {
        head.headers.insert(header::CONTENT_LENGTH, length.into());
    }
    send.send_response(Response::from_parts(head, ())).await?;
    let mut body = pin!(body);
    loop {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            // An idle watch would not notice the cancellation otherwise.
            () = &mut *stopped => return Ok(false),
        };
        let Some(frame) = frame else { break };
        let Ok(frame) = frame else { return Ok(false) };
        match frame.into_data() {
            Ok(chunk) if chunk.is_empty() => {}
            Ok(chunk) => send.send_data(chunk).await?,
            Err(frame) => {
                if let Ok(trailers) = frame.into_trailers() {
                    send.send_trailers(trailers).await?;
                }
            }
        }
    }
    send.finish().await?;
    Ok(true)
}
