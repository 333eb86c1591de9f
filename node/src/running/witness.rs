//! The witness's HTTP server: the link's one gRPC method, the call about its credentials, and health checks.
//!
//! The voting rules are in `replication::witness`. [`serve`] puts them behind a listener, in production and in a simulation.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use api_server::ports::{CREDENTIALS_PATH, CREDENTIALS_REQUEST_BYTES_MAX, CredentialsCaller};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use proto::link::{Envelope, PATH};
use raft::env::{BoxStream, Clock, ConnInfo, Listen, PeerIdentity};
use replication::witness::{Store, Witness};
use statemachine::{ClusterId, MeshId};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

use crate::certs::identity::Identity;
use crate::exit::{Exit, Failure};
use crate::running::credentials::HostCredentials;
use crate::running::link::{Attestation, check_certificate};

/// Maximum number of connections from nodes. Other clients have a separate limit of the same size, so they cannot lock
/// nodes out.
const CONNECTIONS_MAX: usize = 256;
/// Maximum number of concurrent requests on a connection.
const STREAMS_MAX: u32 = 16;
/// Maximum size of a request's headers, and of its body. The largest body carries one hand-over.
const HEADER_BYTES_MAX: u32 = 16 << 10;
const BODY_BYTES_MAX: usize = 2 << 20;
/// Time limit for a request, and for the whole connection of a caller that is not a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval and time limit of pings.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failure to accept.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A witness's dependencies on its machine.
pub struct Env {
    /// The mesh that it serves.
    pub mesh: MeshId,
    /// Its listener.
    pub listen: Box<dyn Listen>,
    /// Its clocks.
    pub clock: Arc<dyn Clock>,
    /// Its durable state.
    pub store: Arc<dyn Store>,
    /// Its statement, and the authorities that it requires.
    pub attestation: Attestation,
    /// Its own credentials. `None` in a simulation.
    pub credentials: Option<Arc<HostCredentials>>,
}

/// Runs a witness until `stop` resolves.
///
/// # Errors
/// Its state cannot be read.
pub async fn serve(env: Env, stop: impl Future<Output = ()>) -> Result<(), Failure> {
    let Env {
        mesh,
        mut listen,
        clock,
        store,
        attestation,
        credentials,
    } = env;
    let witness = Witness::open(mesh.clone(), clock.clone(), store)
        .await
        .map_err(|error| {
            let exit = if error.kind() == io::ErrorKind::InvalidData {
                Exit::Corrupt
            } else {
                Exit::Disk
            };
            Failure::new(exit, format!("cannot read the state in `witness.data_dir`: {error}"))
        })?;
    tracing::info!(%mesh, "witness started");
    let service = Service {
        witness,
        clock,
        attestation,
        credentials,
    };
    let (mut nodes, mut others) = (JoinSet::new(), JoinSet::new());
    let mut stop = std::pin::pin!(stop);
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            accepted = listen.accept() => accepted,
        };
        let Ok((stream, info)) = accepted.inspect_err(|error| tracing::warn!(%error, "cannot accept a connection"))
        else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let caller = Caller::of(&mesh, info);
        let connections = if caller.is_some() { &mut nodes } else { &mut others };
        while connections.try_join_next().is_some() {}
        if connections.len() < CONNECTIONS_MAX {
            connections.spawn(service.clone().serve_connection(stream, caller));
        }
    }
}

/// A node or the renewer of the witness's mesh.
#[derive(Clone)]
struct Caller {
    role: CredentialsCaller,
    /// A node's cluster.
    cluster: Option<ClusterId>,
    identity: PeerIdentity,
}

impl Caller {
    fn of(own: &MeshId, connection: ConnInfo) -> Option<Self> {
        let identity = connection.identity?;
        let named = Identity::parse(&identity.uri).filter(|named| named.mesh() == own.as_str())?;
        let (role, cluster) = match named {
            Identity::Node { cluster, .. } => (CredentialsCaller::Node, Some(ClusterId::new(&cluster).ok()?)),
            Identity::Renewer { .. } => (CredentialsCaller::Renewer(connection.peer), None),
            _ => return None,
        };
        Some(Self {
            role,
            cluster,
            identity,
        })
    }
}

#[derive(Clone)]
struct Service {
    witness: Witness,
    clock: Arc<dyn Clock>,
    attestation: Attestation,
    credentials: Option<Arc<HostCredentials>>,
}

impl Service {
    async fn serve_connection(self, stream: BoxStream, caller: Option<Caller>) {
        let is_node = caller.as_ref().is_some_and(|caller| caller.cluster.is_some());
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder
            .http1()
            .auto_date_header(false)
            .max_buf_size(HEADER_BYTES_MAX as usize);
        builder
            .http2()
            .timer(TokioTimer::new())
            .auto_date_header(false)
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEADER_BYTES_MAX)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL);
        let requested = CancellationToken::new();
        let service = service_fn(|request: Request<Incoming>| {
            // From here on, keep-alive pings detect a dead node.
            if is_node && request.version() == http::Version::HTTP_2 {
                requested.cancel();
            }
            self.clone().respond(caller.clone(), request)
        });
        tokio::select! {
            biased;
            // Errors concern only this caller, which reconnects.
            _ = builder.serve_connection(TokioIo::new(stream), service) => {}
            Err(_) = timeout(REQUEST_TIMEOUT, requested.cancelled()) => {}
        }
    }

    async fn respond(self, caller: Option<Caller>, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        Ok(match (request.method(), request.uri().path()) {
            (&Method::GET | &Method::HEAD, "/healthz" | "/readyz") => text_response(StatusCode::OK, "ok\n"),
            (&Method::POST, PATH) => match timeout(REQUEST_TIMEOUT, self.exchange(caller, request.into_body())).await {
                Ok(Ok(envelope)) => grpc_response(&envelope),
                Ok(Err(status)) => status.into_http(),
                Err(_) => Status::deadline_exceeded("the witness did not finish in time").into_http(),
            },
            (&Method::POST, CREDENTIALS_PATH) => {
                let exchange = timeout(REQUEST_TIMEOUT, self.exchange_credentials(caller, request.into_body()));
                json_response(
                    exchange
                        .await
                        .unwrap_or_else(|_| Err("the witness did not finish in time".to_owned())),
                )
            }
            _ => text_response(
                StatusCode::NOT_FOUND,
                "this is a MeshKit witness: it serves no API, only /healthz\n",
            ),
        })
    }

    async fn exchange(&self, caller: Option<Caller>, body: Incoming) -> Result<Envelope, Status> {
        let (cluster, identity) = caller
            .and_then(|caller| Some((caller.cluster?, caller.identity)))
            .ok_or_else(|| Status::permission_denied("the link needs a node certificate of the witness's mesh"))?;
        let now_s = self.clock.wall_ms() / 1000;
        check_certificate(&identity, now_s).map_err(Status::unauthenticated)?;
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.ok();
        let request = body.and_then(|body| Envelope::from_body(&body.to_bytes()));
        let request = request.ok_or_else(|| Status::invalid_argument("the request is malformed or too large"))?;
        let handle = |payload| self.witness.exchange(&cluster, payload);
        self.attestation
            .serve(&identity, request, now_s, handle)
            .await
            .map_err(Status::permission_denied)
    }

    async fn exchange_credentials(&self, caller: Option<Caller>, body: Incoming) -> Result<Bytes, String> {
        let caller = caller.ok_or("the connection has no certificate of a node or a renewer of the witness's mesh")?;
        check_certificate(&caller.identity, self.clock.wall_ms() / 1000)?;
        let credentials = self.credentials.as_ref().ok_or("this witness has no certificate")?;

        let body = Limited::new(body, CREDENTIALS_REQUEST_BYTES_MAX).collect().await;
        let request = body.map_err(|error| error.to_string())?.to_bytes();
        credentials.exchange(caller.role, &request).await
    }
}

/// Returns a report, or a refusal with the member `detail` of a problem document.
fn json_response(result: Result<Bytes, String>) -> Response<Body> {
    let (status, body) = match result {
        Ok(report) => (StatusCode::OK, report),
        Err(why) => (
            StatusCode::BAD_REQUEST,
            serde_json::json!({ "detail": why }).to_string().into(),
        ),
    };
    let mut response = Response::new(Body::new(Full::new(body)));
    *response.status_mut() = status;
    response
}

fn text_response(status: StatusCode, text: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(Bytes::from(text))));
    *response.status_mut() = status;
    response
}

fn grpc_response(envelope: &Envelope) -> Response<Body> {
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let body = Full::new(envelope.to_body()).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(Body::new(body));
    response
        .headers_mut()
        .insert("content-type", HeaderValue::from_static("application/grpc"));
    response
}
