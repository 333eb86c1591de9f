//! The health checks of `--health`. A service that completes requests is alive, even if it is too busy for a check.

use std::{
    str::FromStr,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use agent_relay::{Attempt, Client, SendError, Upstream};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, Version, header::CONTENT_TYPE, uri::PathAndQuery};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use crate::telemetry::Telemetry;

const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const SILENCE_STEPS: u32 = 30;
const SILENCE_STEP_MAX: Duration = Duration::from_secs(1);
/// A process has stalled if it sends nothing while a check waits this long.
const STALL_MIN: Duration = Duration::from_secs(3);
/// An empty `HealthCheckRequest`, and a `HealthCheckResponse` with `SERVING`, each with gRPC's prefix.
const GRPC_REQUEST: &[u8] = &[0, 0, 0, 0, 0];
const GRPC_SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

/// The settings of health checks.
#[derive(Debug, Clone)]
pub struct Health {
    /// The kind of check.
    pub check: Check,
    /// The time between two checks.
    pub interval: Duration,
    /// The number of failed checks in a row that make a process sick.
    pub failures: u32,
    /// A process that answers no check and no request for this long is sick.
    pub timeout: Duration,
    /// The longest wait for a new process to become healthy.
    pub start_timeout: Duration,
}

/// The facts that decide whether the silence of a process proves anything.
#[derive(Default)]
pub(crate) struct History {
    has_ever_responded: AtomicBool,
    /// Some servers never close a connection, so their silence under the TCP check proves nothing.
    has_answered_check: AtomicBool,
}

/// Receives the start of a stall, and `None` at its end.
pub(crate) type OnStall<'a> = &'a (dyn Fn(Option<Instant>) + Sync);

/// A reported stall, which ends when this is dropped.
struct Stall<'a>(OnStall<'a>);

impl<'a> Stall<'a> {
    fn begin(report: OnStall<'a>, address: &str, age: Duration) -> Self {
        tracing::warn!(address, ?age, "the service answers no check and no request");
        report(Instant::now().checked_sub(age));
        Self(report)
    }
}

impl Drop for Stall<'_> {
    fn drop(&mut self) {
        self.0(None);
    }
}

/// The reason why a running process is unhealthy.
#[derive(Clone)]
pub struct Sickness {
    /// A sentence about the process.
    pub why: String,
    /// False if it is pointless to wait for its requests.
    pub responds: bool,
}

impl Health {
    /// Waits until a process fails its checks, or answers nothing. Each response updates `telemetry`.
    pub(crate) async fn watch(
        &self,
        client: &Client,
        Upstream { address, progress, .. }: &Upstream,
        history: &History,
        telemetry: &Telemetry,
        on_stall: OnStall<'_>,
    ) -> Sickness {
        let can_answer = || !matches!(self.check, Check::Tcp) || history.has_answered_check.load(Ordering::Relaxed);
        let is_check_waiting = AtomicBool::new(false);
        let failing = async {
            let mut failures = 0;
            loop {
                is_check_waiting.store(true, Ordering::Relaxed);
                let checked = timeout(self.timeout / 2, self.check.probe(client, address)).await;
                is_check_waiting.store(checked.is_err(), Ordering::Relaxed);
                match checked {
                    Ok(Ok(headers)) => {
                        telemetry.update(&headers);
                        failures = 0;
                        history.has_answered_check.store(true, Ordering::Relaxed);
                        progress.note();
                    }
                    Ok(Err(why)) if failures + 1 == self.failures => return why,
                    Ok(Err(_)) => failures += 1,
                    Err(_) => {}
                }
                sleep(self.interval.min(self.timeout / 4)).await;
            }
        };
        // It counts steps, so that a pause of the whole machine does not count against the process.
        let silent = async {
            let step = SILENCE_STEP_MAX.min(self.timeout / SILENCE_STEPS);
            let (mut silence, mut waited) = (Duration::ZERO, Duration::ZERO);
            let mut stall = None;
            while silence < self.timeout {
                sleep(step).await;
                let owes_first_answer = !history.has_ever_responded.load(Ordering::Relaxed) && progress.owes_response();
                if progress.take_response() {
                    history.has_ever_responded.store(true, Ordering::Relaxed);
                    (silence, waited, stall) = (Duration::ZERO, Duration::ZERO, None);
                } else if owes_first_answer || can_answer() {
                    silence += step;
                    waited += step * u32::from(is_check_waiting.load(Ordering::Relaxed));
                }
                if waited >= STALL_MIN && stall.is_none() {
                    stall = Some(Stall::begin(on_stall, address, waited));
                }
            }
            format!("it has answered no check and no request for {:?}", self.timeout)
        };
        tokio::select! {
            why = failing => Sickness { why, responds: true },
            why = silent => Sickness { why, responds: false },
        }
    }
}

/// A kind of health check.
#[derive(Debug, Clone)]
pub enum Check {
    /// The process accepts a connection.
    Tcp,
    /// A `GET` of this path has a status of 2xx.
    Http(PathAndQuery),
    /// The gRPC health service reports `SERVING`.
    Grpc,
}

impl FromStr for Check {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = text
            .strip_prefix("http:")
            .filter(|path| path.starts_with('/') && !path.starts_with("//"));
        match (text, path.and_then(|path| path.parse().ok())) {
            ("tcp", _) => Ok(Self::Tcp),
            ("grpc", _) => Ok(Self::Grpc),
            (_, Some(path)) => Ok(Self::Http(path)),
            (_, None) => Err("write tcp, grpc or a path such as http:/healthz"),
        }
    }
}

impl Check {
    /// Returns the reason why the service at `address` is not healthy, as an error.
    pub(crate) async fn run(&self, client: &Client, address: &str) -> Result<(), String> {
        let checked = timeout(CHECK_TIMEOUT, self.ask(client, address)).await;
        let responded = checked.map_err(|_| format!("{address} has not responded within {CHECK_TIMEOUT:?}"))?;
        responded.map(drop)
    }

    /// Waits for an answer of the process itself. The kernel accepts connections for a frozen one too, but never closes them.
    async fn probe(&self, client: &Client, address: &str) -> Result<HeaderMap, String> {
        let Self::Tcp = self else {
            return self.ask(client, address).await;
        };
        let mut stream = connect(address).await?;
        stream.shutdown().await.ok();
        stream.read_u8().await.ok();
        Ok(HeaderMap::new())
    }

    /// Returns the headers of a healthy response.
    async fn ask(&self, client: &Client, address: &str) -> Result<HeaderMap, String> {
        let request = match self {
            Self::Tcp => return connect(address).await.map(|_| HeaderMap::new()),
            Self::Http(path) => Request::get(path.clone()).body(Attempt::default()),
            Self::Grpc => Request::builder()
                .method(Method::POST)
                .uri("/grpc.health.v1.Health/Check")
                .version(Version::HTTP_2)
                .header(CONTENT_TYPE, "application/grpc")
                .header("te", "trailers")
                .body(Bytes::from_static(GRPC_REQUEST).into()),
        };
        let (head, body) = call(client, address, request).await?.into_parts();
        if matches!(self, Self::Grpc) && body != GRPC_SERVING {
            return Err(format!("the gRPC health service at {address} does not report SERVING"));
        }
        Ok(head.headers)
    }
}

async fn connect(address: &str) -> Result<TcpStream, String> {
    let connected = TcpStream::connect(address).await;
    connected.map_err(|error| format!("cannot connect to {address}: {error}"))
}

/// Sends a request of the agent's own. Returns a response with a status of 2xx, and its body if that is short.
pub(crate) async fn call(
    client: &Client,
    address: &str,
    request: http::Result<Request<Attempt>>,
) -> Result<Response<Bytes>, String> {
    let request = request.map_err(|error| error.to_string())?;
    let path = request.uri().path().to_owned();
    let response = client.fetch(address, request, 1_024).await.map_err(SendError::why)?;
    let status = response.status();
    if !status.is_success() {
        let text = String::from_utf8_lossy(response.body().trim_ascii());
        return Err(format!("{path} responded with {status} {}", text.escape_debug()));
    }
    Ok(response)
}
