//! One HTTP/3 connection: the same requests through the same pipeline as over TCP, with a bound on everything that can be
//! left hanging.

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
use raft::env::Standing;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{CLOSE_WITHIN, FLUSH_WITHIN, date};
use crate::{
    config::Config,
    limits::connection::{Connection, Verdict},
    pipeline::Pipeline,
    telemetry::metrics::CutLabels,
    wire::{
        body::IncomingBody,
        outgoing::{ResponseBody, ResponseChunk},
    },
};

/// Requests of one connection that may end before their heads are whole, be malformed or too large. The library keeps a
/// number for each as long as the connection lives, and nobody who means well does it more than now and then.
const FAULTS_MAX: usize = 1_000;
/// How many times the largest header block is taken in before it is looked at: what is larger than the limit, up to
/// this, is answered; what is larger still is cut off.
const HEADER_BLOCKS: usize = 2;
/// How long a client has to take what was sent last and to close the connection by itself, beside the time that
/// packets take.
const LINGER: Duration = Duration::from_millis(250);
/// How long requests are still taken after the client was asked to send no more, beside the time that packets take: it
/// may have sent some before it heard of it.
const NOTICE: Duration = Duration::from_millis(50);

type Incoming = api_quic::Requests<ResponseChunk>;

/// What the requests of one connection share.
struct Requests {
    pipeline: Arc<Pipeline>,
    connection: Arc<Connection>,
    stops: Stops,
    running: TaskTracker,
    faults: AtomicUsize,
}

/// One connection that is being served.
struct ConnectionDriver {
    incoming: Incoming,
    requests: Arc<Requests>,
    quic: quinn::Connection,
    phase: Phase,
    /// When to look at it again.
    look: Instant,
    /// When to close it by force, once the client was asked to leave.
    close: Instant,
    given_up: bool,
}

/// How far a connection is on its way out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    /// The client was asked to send no more requests.
    Noticed,
    /// Further requests are refused; what is under way is finished.
    Leaving,
}

/// What happens to a connection next.
enum Step {
    GoOn,
    /// The client is asked to leave. What is under way has this long.
    Farewell(Duration),
    /// No further request is taken.
    Refuse,
    /// Nothing is under way any more.
    Over,
    Close(Code),
}

/// Serves a connection until it ends, has been idle for too long, or the server stops.
pub(crate) async fn run(
    pipeline: Arc<Pipeline>,
    quic: quinn::Connection,
    connection: Connection,
    stop: CancellationToken,
) {
    let standing = connection.standing();
    let Some(mut serving) = ConnectionDriver::begin(pipeline, &quic, connection).await else {
        return close(&quic, Code::H3_CLOSED_CRITICAL_STREAM);
    };
    let code = loop {
        match serving.step(&stop, &standing).await {
            Step::GoOn => {}
            Step::Farewell(within) if serving.farewell(within).await => {}
            Step::Refuse if serving.refuse().await => {}
            Step::Farewell(_) | Step::Refuse => break Code::H3_NO_ERROR,
            Step::Over => {
                // Closing throws away what has not arrived, and whether it has nobody says.
                let _ = timeout(LINGER + 4 * quic.rtt(), quic.closed()).await;
                break Code::H3_NO_ERROR;
            }
            Step::Close(code) => break code,
        }
    };
    close(&quic, code);
}

impl ConnectionDriver {
    async fn begin(pipeline: Arc<Pipeline>, quic: &quinn::Connection, connection: Connection) -> Option<Self> {
        let most = header_block_max(&pipeline.core.config);
        let adapted = api_quic::Connection::new(quic.clone(), Side::Server, most);
        let beginning = Incoming::begin(adapted, most as u64);
        let Ok(Ok(incoming)) = timeout(CLOSE_WITHIN, beginning).await else {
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
            look: Instant::now(),
            close: Instant::now(),
            given_up: false,
        })
    }

    /// Waits for what happens next.
    async fn step(&mut self, stop: &CancellationToken, standing: &Standing) -> Step {
        let core = &self.requests.pipeline.core;
        let shutdown = Duration::from_millis(core.config.deadlines.shutdown_ms);
        tokio::select! {
            next = self.incoming.next() => match next {
                Ok(Some(resolver)) => self.requests.take(resolver),
                // The client takes its leave, and everything is answered.
                Ok(None) => Step::Over,
                Err(error) => {
                    if ended_badly(&error) {
                        self.requests.cut("error");
                        tracing::debug!(address = %self.requests.connection.info.peer, %error, "a connection ended badly");
                    }
                    Step::Close(Code::H3_NO_ERROR)
                }
            },
            () = self.requests.running.wait(), if self.phase == Phase::Leaving => Step::Over,
            () = stop.cancelled(), if self.phase == Phase::Open => Step::Farewell(shutdown + FLUSH_WITHIN),
            () = core.over.cancelled(), if !self.given_up => {
                self.given_up = true;
                self.close = Instant::now() + FLUSH_WITHIN;
                Step::Refuse
            }
            () = standing.withdrawn(), if self.phase == Phase::Open => {
                // What is under way was asked for while the certificate counted, and is answered.
                self.requests.cut("withdrawn");
                Step::Farewell(shutdown)
            }
            () = sleep_until(self.look) => self.looked(),
        }
    }

    fn looked(&mut self) -> Step {
        match self.phase {
            Phase::Open => {}
            Phase::Noticed => return Step::Refuse,
            // Answers that are not whole are lost with the connection, and must not pass for an orderly end.
            Phase::Leaving => return Step::Close(Code::H3_INTERNAL_ERROR),
        }
        match self
            .requests
            .connection
            .look(&self.requests.pipeline.core.config.deadlines)
        {
            Verdict::Fine(until) => {
                self.look = until;
                Step::GoOn
            }
            Verdict::Idle => {
                self.requests.cut("idle");
                Step::Farewell(CLOSE_WITHIN)
            }
            Verdict::Stalled => {
                self.requests.cut("stalled");
                let address = self.requests.connection.info.peer;
                tracing::info!(%address, "a client took nothing of an answer and was cut off");
                Step::Close(Code::H3_EXCESSIVE_LOAD)
            }
        }
    }

    /// Asks the client to send no more requests. Returns false if it cannot be asked.
    async fn farewell(&mut self, within: Duration) -> bool {
        self.phase = Phase::Noticed;
        self.close = Instant::now() + within;
        self.look = self.close.min(Instant::now() + NOTICE + 2 * self.quic.rtt());
        matches!(
            timeout(CLOSE_WITHIN.min(within), self.incoming.ask_to_leave()).await,
            Ok(Ok(()))
        )
    }

    /// Takes no further requests: the client may send them elsewhere. Returns false if it cannot be told.
    async fn refuse(&mut self) -> bool {
        self.phase = Phase::Leaving;
        self.look = self.close;
        self.requests.running.close();
        matches!(timeout(FLUSH_WITHIN, self.incoming.refuse_further()).await, Ok(Ok(())))
    }
}

/// Turns away a connection for which there is no place.
pub(crate) fn refuse(quic: &quinn::Connection) {
    close(quic, Code::H3_EXCESSIVE_LOAD);
}

fn close(quic: &quinn::Connection, code: Code) {
    quic.close(u32::try_from(code.value()).unwrap_or_default().into(), b"");
}

/// The largest header block that is taken in, and what is held of all that have not come to their end, in bytes.
fn header_block_max(config: &Config) -> usize {
    (config.limits.header_bytes_max as usize).saturating_mul(HEADER_BLOCKS)
}

/// Whether a connection ended otherwise than by the client closing it.
fn ended_badly(error: &ConnectionError) -> bool {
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
    fn cut(&self, reason: &'static str) {
        let cut = &self.pipeline.core.metrics.cut;
        cut.get_or_create(&CutLabels { reason }).inc();
    }

    /// Begins a request, unless too many were spoilt.
    fn take(self: &Arc<Self>, resolver: RequestResolver<api_quic::Connection, ResponseChunk>) -> Step {
        if self.faults.load(Ordering::Relaxed) > FAULTS_MAX {
            self.cut("faults");
            let address = self.connection.info.peer;
            tracing::info!(%address, "a client broke off or spoilt too many requests and was cut off");
            return Step::Close(Code::H3_EXCESSIVE_LOAD);
        }
        self.running.spawn(Arc::clone(self).request(resolver));
        Step::GoOn
    }

    async fn request(self: Arc<Self>, resolver: RequestResolver<api_quic::Connection, ResponseChunk>) {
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
        let answered = tokio::select! {
            mut response = self.pipeline.serve(&self.connection, request) => {
                if let Some(date) = date::header_value(self.pipeline.core.clock.wall_ms()) {
                    response.headers_mut().insert(header::DATE, date);
                }
                answer(send, response, &mut stopped).await
            }
            // Nobody waits for the answer any more: whatever is made of it goes with this.
            () = &mut stopped => return,
        };
        match answered {
            // Under way until all of it has arrived, in a task that holds nothing else.
            Ok(true) => drop(self.running.spawn(stopped)),
            Ok(false) => {}
            Err(error) => {
                tracing::debug!(address = %self.connection.info.peer, %error, "an answer was not sent to its end");
            }
        }
    }
}

/// Sends an answer. Whatever is left unsent when this returns is taken back as a whole, so that it does not look complete.
/// Returns true if all of it was sent.
async fn answer(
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
            // A watch in which nothing happens would not notice otherwise.
            () = &mut *stopped => return Ok(false),
        };
        let Some(frame) = frame else { break };
        let Ok(frame) = frame else { return Ok(false) };
        match frame.into_data() {
            Ok(piece) if piece.is_empty() => {}
            Ok(piece) => send.send_data(piece).await?,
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
