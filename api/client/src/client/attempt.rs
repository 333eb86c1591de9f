//! One request to one endpoint.

use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message as _;
use proto::{codec::Codec, methods::HEARTBEAT_PATH, names, v1::Routing};
use tokio::time::Instant;
use tonic::{
    Code, Request,
    client::Grpc,
    metadata::{MetadataMap, MetadataValue},
};

use super::{
    Shared,
    heartbeats::{HeartbeatStream, OpenStream},
    renewal::Renewal,
};
use crate::{
    Answer, CallOptions, Consistency, Downgrade, Endpoint, Error, Meta,
    clock::LeaseInstant,
    connect::{ConnectError, Stage},
    methods::Rpc,
    pool::{Connection, is_unprocessed},
    routing::Role,
};

/// Maximum size of a response. A page of 1,000 records of the largest size stays far below it.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// UDP counts as blocked if nothing arrives for this long, not even a response to a ping.
const UDP_SILENCE_MAX: Duration = Duration::from_millis(1_500);

/// Precedes the name of a TLS alert in the errors of both transports.
pub(super) const FATAL_ALERT: &str = "fatal alert: ";

/// The failure of one request.
pub(super) enum AttemptError {
    /// Nothing was sent.
    NotConnected(ConnectError),
    /// The request was sent and failed.
    RequestFailed {
        error: Error,
        /// True if the connection broke, the attempt timed out, or the response cannot be trusted.
        no_response: bool,
    },
}

impl AttemptError {
    /// Returns true if the node refused the token or the client certificate.
    pub(super) fn is_refused_credential(&self) -> bool {
        matches!(self, Self::RequestFailed { error, .. } if matches!(error.code(), "unauthenticated" | "credential_expired"))
    }

    /// Returns true if the node accepted the credential, but not for this request.
    pub(super) fn is_missing_scope(&self) -> bool {
        matches!(self, Self::RequestFailed { error, .. } if error.code() == "scope_missing")
    }

    /// A request that was sent, and whose response is missing or cannot be trusted.
    pub(super) fn unconfirmed(detail: String) -> Self {
        let error = Error::local("unavailable", Code::Unavailable, detail, "").into_retryable();
        Self::RequestFailed {
            error,
            no_response: true,
        }
    }
}

/// Sends `request`, which has the idempotency key `key`, to `endpoint` and waits until `deadline` at most.
pub(super) async fn send(
    shared: &Shared,
    renewal: &mut Renewal,
    endpoint: &Endpoint,
    rpc: Rpc,
    (request, key): (&Bytes, &str),
    options: &CallOptions,
    deadline: Instant,
) -> Result<Answer<Bytes>, AttemptError> {
    let connection = shared.connect(endpoint, deadline).await?;
    let sent = SendMark::now(&connection);
    // A follower forwards only single calls.
    let may_stream = shared.role == Some(Role::Peer) && rpc.path == HEARTBEAT_PATH && !rpc.is_forwarded;
    let open = may_stream.then(|| shared.heartbeats.lock().open.take()).flatten();
    if let Some(mut open) = open.filter(|open| open.connection == connection.id()) {
        let Ok(response) = tokio::time::timeout_at(deadline, open.exchange(request)).await else {
            if statemachine_rules::is_planted("reused-stream") {
                shared.heartbeats.lock().open = Some(open);
            }
            return Err(handle_timeout(shared, endpoint, &connection, &sent));
        };
        if let Some(response) = response {
            connection.record_response();
            shared.heartbeats.lock().open = Some(open);
            return Ok(response);
        }
    }
    let is_offered = may_stream && shared.heartbeats.lock().take_offer(&connection);
    let mut request = build_request(shared, renewal, rpc, request, options, connection.downgrade, deadline)?;
    let version = add_routing_headers(shared, endpoint, rpc, &mut request);
    let mut grpc =
        Grpc::with_origin(connection.clone(), connection.origin.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let call = async {
        grpc.ready().await.map_err(tonic::Status::from_error)?;
        if is_offered {
            let (response, stream) = Box::pin(HeartbeatStream::open(&mut grpc, request)).await?;
            return Ok((response, Some(stream)));
        }
        let path = PathAndQuery::from_static(rpc.path);
        Ok((grpc.unary(request, path, Codec::<Bytes, Bytes>::default()).await?, None))
    };
    let status = match tokio::time::timeout_at(deadline, call).await {
        Ok(Ok((response, stream))) => {
            renewal.on_accepted(shared);
            learn_from(shared, (endpoint, &connection), response.metadata(), version == 0);
            if !key.is_empty() && outlasted_lease(response.metadata(), sent.at.elapsed()) {
                let detail = format!("{endpoint} responded after its cluster's lease may have ended");
                return Err(AttemptError::unconfirmed(detail));
            }
            let mut meta = response_meta(shared, response.metadata(), endpoint, &connection);
            meta.idempotency_key = key.to_owned();
            if let Some(stream) = stream {
                shared.heartbeats.lock().open = Some(OpenStream {
                    connection: connection.id(),
                    stream,
                    meta: meta.clone(),
                });
            }
            return Ok(Answer {
                message: response.into_inner(),
                meta,
            });
        }
        Ok(Err(status)) => status,
        Err(_) => return Err(handle_timeout(shared, endpoint, &connection, &sent)),
    };
    Err(classify_failure(shared, endpoint, &connection, &status).await)
}

/// Opens a stream at `endpoint` by `deadline`. The stream itself has no deadline.
pub(super) async fn open(
    shared: &Shared,
    renewal: &mut Renewal,
    endpoint: &Endpoint,
    rpc: Rpc,
    request: &Bytes,
    options: &CallOptions,
    deadline: Instant,
) -> Result<(Meta, tonic::Streaming<Bytes>), AttemptError> {
    let connection = shared.connect(endpoint, deadline).await?;
    let mut request = build_request(shared, renewal, rpc, request, options, connection.downgrade, deadline)?;
    let version = add_routing_headers(shared, endpoint, rpc, &mut request);
    request.metadata_mut().remove("grpc-timeout");
    let sent = SendMark::now(&connection);
    let mut grpc =
        Grpc::with_origin(connection.clone(), connection.origin.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let opening = async {
        grpc.ready().await.map_err(tonic::Status::from_error)?;
        grpc.server_streaming(
            request,
            PathAndQuery::from_static(rpc.path),
            Codec::<Bytes, Bytes>::default(),
        )
        .await
    };
    match tokio::time::timeout_at(deadline, opening).await {
        Ok(Ok(response)) => {
            renewal.on_accepted(shared);
            learn_from(shared, (endpoint, &connection), response.metadata(), version == 0);
            let meta = response_meta(shared, response.metadata(), endpoint, &connection);
            Ok((meta, response.into_inner()))
        }
        Ok(Err(status)) => Err(classify_failure(shared, endpoint, &connection, &status).await),
        Err(_) => Err(handle_timeout(shared, endpoint, &connection, &sent)),
    }
}

/// Adds the version and the root of the known routing table to a request, and returns the version.
fn add_routing_headers(shared: &Shared, endpoint: &Endpoint, rpc: Rpc, request: &mut Request<Bytes>) -> u64 {
    let table = shared.directory.table();
    let version = if rpc.is_probe { 0 } else { table.version_for(endpoint) };
    request.metadata_mut().insert(names::ROUTING, version.into());
    if let Some(root) = table.root_for(endpoint).and_then(|root| root.parse().ok()) {
        request.metadata_mut().insert(names::ROOT_TIMELINE, root);
    }
    version
}

/// Takes the routing table and the offer of a stream from a response. If `is_expected`, a node that sent no table is marked as foreign.
fn learn_from(
    shared: &Shared,
    (endpoint, connection): (&Endpoint, &Connection),
    metadata: &MetadataMap,
    is_expected: bool,
) {
    let sent = metadata.get_bin(names::ROUTING_BIN);
    match sent.map(|value| Routing::decode(value.to_bytes().ok()?).ok()) {
        Some(Some(routing)) => shared.directory.update(|table| table.merge(endpoint, routing)),
        None if is_expected => shared.directory.update(|table| table.mark_foreign(endpoint)),
        Some(None) | None => {}
    }
    shared.learn_nodes(endpoint, metadata);
    shared.heartbeats.lock().learn_offer(connection, metadata);
}

/// Returns true if another cluster may have taken over before the response arrived.
///
/// `mesh-lease-ms` counts from the request's arrival. Each of the two clocks may be off by 1 %.
fn outlasted_lease(metadata: &MetadataMap, waited: Duration) -> bool {
    let lease_ms = metadata
        .get(names::LEASE_MS)
        .and_then(|value| value.to_str().ok()?.parse().ok());
    lease_ms.is_some_and(|lease_ms| waited > Duration::from_millis(lease_ms) / 101 * 99)
}

/// Returns the metadata of a response, with its source.
fn response_meta(shared: &Shared, metadata: &MetadataMap, endpoint: &Endpoint, connection: &Connection) -> Meta {
    Meta {
        endpoint: endpoint.to_string(),
        cluster: shared.directory.table().cluster_of(endpoint).map(str::to_owned),
        transport: connection.transport(),
        downgrade: connection.downgrade,
        ..Meta::read(metadata)
    }
}

/// The time and the UDP receive count at which a request was sent.
struct SendMark {
    at: LeaseInstant,
    datagrams: Option<u64>,
}

impl SendMark {
    fn now(connection: &Connection) -> Self {
        Self {
            at: LeaseInstant::now(),
            datagrams: connection.datagrams_received(),
        }
    }

    /// Returns true if no UDP datagram has arrived since the request, and pings should have been answered by now.
    fn is_udp_silent(&self, connection: &Connection) -> bool {
        self.datagrams.is_some()
            && self.datagrams == connection.datagrams_received()
            && self.at.elapsed() >= UDP_SILENCE_MAX
    }
}

/// Handles a request that got no response by its deadline.
fn handle_timeout(shared: &Shared, endpoint: &Endpoint, connection: &Connection, sent: &SendMark) -> AttemptError {
    // The node may be frozen rather than slow, so the next call gets a new connection.
    if sent.is_udp_silent(connection) {
        shared.pool.mark_quic_lost(endpoint);
    } else if connection.record_timeout(sent.at) >= shared.silence_max(0) {
        shared.pool.forget(endpoint);
    }
    let error = Error::deadline(format!("{endpoint} did not respond in time"), "");
    AttemptError::RequestFailed {
        error,
        no_response: true,
    }
}

/// Classifies an error status as a rejection, a broken connection, or an unsent request.
async fn classify_failure(
    shared: &Shared,
    endpoint: &Endpoint,
    connection: &Connection,
    status: &tonic::Status,
) -> AttemptError {
    let error = Error::from_status(status);
    learn_from(
        shared,
        (endpoint, connection),
        status.metadata(),
        error.is_from_other_mesh(),
    );
    if error.code() == "not_active" {
        shared
            .directory
            .update(|table| table.merge_not_active(endpoint, error.problem()));
    }
    let no_response = !error.is_remote()
        && (std::error::Error::source(status).is_some()
            || matches!(status.code(), Code::Unavailable | Code::Cancelled));
    if !no_response {
        return AttemptError::RequestFailed { error, no_response };
    }
    let close_reason = connection.close_reason().await;
    if connection.is_idle_timed_out() {
        shared.pool.mark_quic_lost(endpoint);
    } else {
        shared.pool.forget(endpoint);
    }
    let is_alert = close_reason.as_ref().is_some_and(|why| why.contains(FATAL_ALERT));
    if is_unprocessed(status) && !is_alert {
        let is_h3 = connection.transport() == "h3";
        return AttemptError::NotConnected(ConnectError {
            stage: if is_h3 { Stage::Http3 } else { Stage::Http },
            detail: close_reason.unwrap_or_else(|| "the node accepts no more requests on this connection".to_owned()),
        });
    }
    let why = close_reason.unwrap_or_else(|| error.detail().to_owned());
    let error = connection_error(endpoint, &why, status.code());
    AttemptError::RequestFailed {
        error: shared.add_renewal_hint(error),
        no_response,
    }
}

fn build_request(
    shared: &Shared,
    renewal: &mut Renewal,
    rpc: Rpc,
    message: &Bytes,
    options: &CallOptions,
    downgrade: Option<Downgrade>,
    deadline: Instant,
) -> Result<Request<Bytes>, AttemptError> {
    let mut request = Request::new(message.clone());
    request.set_timeout(deadline.saturating_duration_since(Instant::now()));
    let metadata = request.metadata_mut();
    if let Some(authorization) = renewal.authorization(shared) {
        metadata.insert("authorization", authorization);
    }
    metadata.insert("user-agent", shared.user_agent.clone());
    if let Some(traceparent) = &shared.traceparent {
        metadata.insert("traceparent", traceparent.clone());
    }
    if let Some(why) = downgrade {
        metadata.insert("mesh-transport-downgrade", MetadataValue::from_static(why.as_str()));
    }
    let consistency = options.consistency.unwrap_or(shared.consistency);
    if consistency != Consistency::Default && !rpc.mutation {
        metadata.insert("mesh-consistency", MetadataValue::from_static(consistency.as_str()));
    }
    if rpc.is_forwarded {
        metadata.insert("mesh-route", MetadataValue::from_static("forward"));
    }
    if options.dry_run {
        metadata.insert("mesh-dry-run", MetadataValue::from_static("true"));
    }
    if !options.idempotency_key.is_empty() {
        let key = options
            .idempotency_key
            .parse()
            .map_err(|_| AttemptError::RequestFailed {
                error: Error::invalid("the idempotency key is not a valid header value", "use printable ASCII"),
                no_response: false,
            })?;
        metadata.insert("idempotency-key", key);
    }
    Ok(request)
}

/// Returns the error for a connection that ended before the response. A TLS alert means that the server rejected the
/// client certificate.
fn connection_error(endpoint: &Endpoint, why: &str, status: Code) -> Error {
    if why.contains(FATAL_ALERT) {
        return Error::local(
            "unauthenticated",
            Code::Unauthenticated,
            format!("{endpoint} refused the TLS connection: {why}"),
            "give a client certificate (`cert` and `key`) that the mesh's CA has signed and that is still valid",
        );
    }
    // tonic reports an I/O error as `Unknown`. That is an outage, and no defect.
    let status = if matches!(status, Code::Cancelled | Code::Unknown) {
        Code::Unavailable
    } else {
        status
    };
    let error = Error::local(
        "unavailable",
        status,
        format!("the connection to {endpoint} broke before the response: {why}"),
        "",
    );
    error.into_retryable()
}
