//! The client: its endpoints, credential and call entry points.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost_types::Duration as ProtoDuration;
use proto::{
    codec::Wire as _,
    v1::{GetOperationRequest, Operation},
};
use secrecy::SecretString;
use tonic::metadata::{Ascii, MetadataValue};

use crate::{
    Answer, Consistency, Context, Downgrade, Endpoint, Entropy, Error, Meta, Method, Result, Transport,
    context::DEFAULT_TIMEOUT,
    credentials::{Credentials, Header, bearer},
    error::Attempt,
    methods::{self, ErasedRequest, Rpc, TypedRequest},
    pool::Pool,
    routing::{Directory, Role},
    tls::validity,
};

mod attempt;
mod builder;
mod call;
mod companions;
mod connect;
mod heartbeats;
mod outcome;
mod probe;
mod pulse;
mod renewal;
mod role;
mod route;
mod scope;
mod stream;
mod target;

pub use builder::Builder;
pub(crate) use companions::Follower;
pub use stream::Stream;

/// A client of a mesh. Cheap to clone; clones share connections and the known leader.
///
/// Any node can be an endpoint. A call tries the endpoints in order, follows redirects to the leader, and retries
/// transient failures until its deadline. A mutation keeps one idempotency key across all attempts, so it is never
/// applied twice. Changes to the cluster itself, such as removing a node or transferring leadership, have no key. They
/// are not retried once they may have been applied, and the error says so.
///
/// If the mesh has several clusters, the client learns their endpoints and follows the active one. Calls about members,
/// leadership and alarms stay in the cluster of the first endpoint; [`Client::in_cluster`] chooses another.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
}

#[derive(Clone)]
struct Shared {
    endpoints: Vec<Endpoint>,
    /// The context from which the client was made.
    context: Option<Arc<Context>>,
    /// The context's CA file.
    ca_path: Option<std::path::PathBuf>,
    pool: Arc<Pool>,
    /// The pool of the peers and routers that derive from this client.
    lasting_pool: Arc<Pool>,
    role: Option<Role>,
    link: Arc<Mutex<companions::Link>>,
    pulse: Arc<Mutex<pulse::Pulse>>,
    heartbeats: Arc<Mutex<heartbeats::Heartbeats>>,
    /// The node of the last attempt to open a stream.
    last_stream: Arc<Mutex<Option<Endpoint>>>,
    transport: Transport,
    /// The credentials of the context.
    credentials: Arc<Credentials>,
    /// The token of [`Client::with_token`], which is sent instead of the context's.
    token: Option<Header>,
    warnings: Vec<String>,
    timeout: Duration,
    connect_timeout: Duration,
    attempt_timeout: Duration,
    consistency: Consistency,
    entropy: Arc<dyn Entropy>,
    user_agent: MetadataValue<Ascii>,
    /// The W3C trace context that every call carries.
    traceparent: Option<MetadataValue<Ascii>>,
    directory: Arc<Directory>,
    /// The only cluster that calls may go to.
    pinned: Option<String>,
    recent: Arc<Mutex<target::RecentEndpoints>>,
    /// The source and age of the last read from a cluster that is not active.
    staleness: Arc<Mutex<Option<(String, Duration)>>>,
}

/// Options of one call. The default suits most calls.
#[derive(Debug, Clone, Default)]
pub struct CallOptions {
    /// Timeout of the whole call, including retries; the client's by default. A mutation is capped at
    /// [`Client::MUTATION_TIMEOUT_MAX`], so that its idempotency key outlives it.
    pub timeout: Option<Duration>,
    /// Timeout of one attempt; the client's by default. A change without an idempotency key is not retried, so its
    /// default is the call's timeout.
    pub attempt_timeout: Option<Duration>,
    /// Read consistency; the client's by default.
    pub consistency: Option<Consistency>,
    /// Send only to this endpoint: no failover, and no redirect to the leader.
    pub only: Option<Endpoint>,
    /// Do not retry failures. Redirects to the leader are still followed.
    pub once: bool,
    /// Do not follow a redirect to the leader or to the active cluster: return it as an error.
    pub stay: bool,
    /// Run all checks and change nothing. For changes whose message has no `dry_run` field.
    pub dry_run: bool,
    /// Makes the call safe to repeat; empty for none. For changes whose message has no such field.
    pub idempotency_key: String,
}

impl Client {
    /// The maximum time for which a mutation is retried. It is below the 60 s for which a node remembers a ULID key.
    pub const MUTATION_TIMEOUT_MAX: Duration = Duration::from_secs(50);
    /// The default timeout of a call.
    pub const TIMEOUT: Duration = DEFAULT_TIMEOUT;
    /// The server's maximum wait for one long poll.
    pub const LONG_POLL_MAX: Duration = Duration::from_secs(60);

    /// Creates a client for `context`. It connects on first use.
    ///
    /// # Errors
    /// `invalid_argument` if the context names no endpoint, or its files cannot be read or used.
    pub fn new(context: &Context) -> Result<Self> {
        Builder::from_context(context)?.build()
    }

    /// Returns a client with another token that shares connections and limits, for a process that acts for many
    /// principals. The known leader is not shared.
    ///
    /// # Errors
    /// `invalid_argument` if the token contains invalid bytes.
    pub fn with_token(&self, token: &SecretString) -> Result<Self> {
        let shared = Shared {
            token: Some(bearer(token)?),
            // The routers of one principal must not use the secrets of another's peers.
            link: Arc::default(),
            heartbeats: Arc::default(),
            recent: Arc::new(Mutex::new(self.shared.recent.lock().clone())),
            ..Shared::clone(&self.shared)
        };
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// Returns a client that sends every call to `cluster`, over the same connections.
    ///
    /// It does not follow a failover: a call that needs the active cluster fails with `not_active` in any other.
    /// Calls fail with `not_found` if no node knows the cluster's endpoints.
    #[must_use]
    pub fn in_cluster(&self, cluster: &str) -> Self {
        self.pinned_to(Some(cluster.to_owned()))
    }

    /// Returns a client that follows failovers again, after [`Client::in_cluster`].
    #[must_use]
    pub fn in_any_cluster(&self) -> Self {
        self.pinned_to(None)
    }

    fn pinned_to(&self, pinned: Option<String>) -> Self {
        let shared = Shared {
            pinned,
            recent: Arc::default(),
            ..Shared::clone(&self.shared)
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Returns the active cluster of the latest term that the client has seen; `None` if the mesh has one cluster.
    pub fn active_cluster(&self) -> Option<String> {
        self.shared.directory.table().active().map(str::to_owned)
    }

    /// Returns the cluster and the age of the last local read that a cluster other than the active one served.
    pub fn last_stale_read(&self) -> Option<(String, Duration)> {
        self.shared.staleness.lock().clone()
    }

    /// Returns the epoch of the routing table.
    pub(crate) fn routing_epoch(&self) -> Option<u64> {
        self.shared.directory.table().epoch()
    }

    /// Returns faults of the context's files that do not stop the client: a world-readable key, an expired CA.
    pub fn warnings(&self) -> &[String] {
        &self.shared.warnings
    }

    /// Returns the warnings about credentials since the last call: one that expires soon or has expired, or a changed
    /// file that cannot be used. The client also logs them.
    pub fn take_credential_warnings(&self) -> Vec<String> {
        self.shared.credentials.take_warnings()
    }

    /// Returns the `authorization` header of the context's token, as of the last read of its file.
    pub(crate) fn context_authorization(&self) -> Option<Header> {
        self.shared.credentials.authorization()
    }

    /// Returns true if the client may have another credential than the one that it began with.
    pub(crate) fn has_new_credential(&self) -> bool {
        self.shared.credentials.has_new_credential() || self.shared.can_use_peer_secret()
    }

    /// Returns the context from which the client was made, if there was one.
    pub fn context(&self) -> Option<&Context> {
        self.shared.context.as_deref()
    }

    /// Returns the configured endpoints.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.shared.endpoints
    }

    /// Returns the endpoints at which another process would find the mesh, most promising first.
    pub(crate) fn known_endpoints(&self) -> Vec<Endpoint> {
        self.shared.directory.table().known_endpoints()
    }

    /// Returns the CA file, if the client was made from a context that names one.
    pub(crate) fn ca_path(&self) -> Option<&std::path::Path> {
        self.shared.ca_path.as_deref()
    }

    /// Returns the default timeout of a call.
    pub fn timeout(&self) -> Duration {
        self.shared.timeout
    }

    /// Returns the nodes for which the client fell back from HTTP/3 to HTTP/2, with the reasons.
    pub fn downgrades(&self) -> Vec<(Endpoint, Downgrade)> {
        self.shared.pool.downgrades()
    }

    /// Makes one call. The typed calls use [`CallOptions::default`].
    ///
    /// # Errors
    /// The mesh's rejection; `unavailable` if no node is reachable or there is no leader; `deadline_exceeded`.
    pub async fn call<M: Method>(&self, request: M::Request, options: CallOptions) -> Result<Answer<M::Response>> {
        let should_commit = !M::is_dry_run(&request) && !options.dry_run;
        let response = self.execute(
            Rpc::of::<M>(),
            Box::new(TypedRequest::<M>(request)),
            should_commit,
            options,
        );
        let Answer { message, meta } = response.await?;
        match M::Response::from_wire(message) {
            Ok(message) => Ok(Answer { message, meta }),
            Err(why) => Err(self.decode_error(&why, &meta, M::MUTATION && should_commit)),
        }
    }

    /// Returns the error for a response that does not decode. The node did respond, so a mutation may have been
    /// applied.
    fn decode_error(&self, why: &prost::DecodeError, meta: &Meta, is_change: bool) -> Error {
        if let Ok(endpoint) = Endpoint::parse_any(&meta.endpoint) {
            self.avoid(&endpoint);
        }
        let detail = format!("cannot decode the response from {}: {why}", meta.endpoint);
        Error::local("internal", tonic::Code::Internal, detail, "")
            .with_outcome(is_change, true, &meta.idempotency_key, false)
            .or_hint("try another node; if all fail this way, use the SDK of the mesh's release")
    }

    /// Runs a call. The future is boxed, so that it is compiled once here instead of once per method in each caller.
    fn execute(
        &self,
        rpc: Rpc,
        request: Box<dyn ErasedRequest>,
        should_commit: bool,
        options: CallOptions,
    ) -> BoxFuture<'_, Result<Answer<Bytes>>> {
        Box::pin(async move {
            call::Call::new(&self.shared, rpc, request, should_commit, options)
                .await?
                .run()
                .await
        })
    }

    /// Waits up to `wait` (at most 60 s) until the operation's version exceeds `version` or it ends, and returns the
    /// operation. To follow an operation to its end, call again with the returned version.
    ///
    /// # Errors
    /// As [`Client::call`]; `not_found` if there is no such operation.
    pub async fn wait_operation(&self, id: &str, version: u64, wait: Duration) -> Result<Answer<Operation>> {
        let wait = wait.min(Self::LONG_POLL_MAX);
        let request = GetOperationRequest {
            id: id.to_owned(),
            wait_version: Some(version),
            timeout: Some(ProtoDuration {
                seconds: i64::try_from(wait.as_secs()).unwrap_or(60),
                nanos: i32::try_from(wait.subsec_nanos()).unwrap_or(0),
            }),
        };
        let slack = self.shared.attempt_timeout;
        let options = CallOptions {
            timeout: Some(wait.saturating_add(self.shared.timeout)),
            attempt_timeout: Some(wait.saturating_add(slack)),
            ..CallOptions::default()
        };
        self.call::<methods::GetOperation>(request, options).await
    }
}

methods::typed_calls!(Client);

impl Shared {
    /// Takes a current token from the source, unless the client sends a token of its own.
    async fn poll_token_source(&self) -> Result<()> {
        if self.token.is_some() {
            return Ok(());
        }
        match self.credentials.poll_source().await {
            Err(error) if !self.turn_to_peer_secret() => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns `unavailable` for a call that reached no endpoint.
    fn cannot_connect(&self, attempts: Vec<Attempt>) -> Error {
        let error = Error::cannot_connect(attempts);
        let error = match self.transport {
            _ if is_lookup_error(&error) => error.with_hint(
                "check the name, and the name servers in /etc/resolv.conf; if they are only slow, raise --request-timeout",
            ),
            Transport::Auto | Transport::H2 => error,
            Transport::H3 => error.with_hint(
                "`transport` is h3, so nothing else was tried: use auto or h2 for TCP, or check that UDP reaches \
                 the node on that port, and that it serves HTTP/3 (`[api] http3`)",
            ),
        };
        self.add_renewal_hint(error)
    }

    fn add_renewal_hint(&self, error: Error) -> Error {
        validity::add_renewal_hint(error, self.pool.connector().certificate_validity().as_ref())
    }
}

/// Returns true if DNS gave no address for any endpoint that was tried.
fn is_lookup_error(error: &Error) -> bool {
    !error.attempts().is_empty() && error.attempts().iter().all(is_failed_lookup)
}

fn is_failed_lookup(attempt: &Attempt) -> bool {
    attempt.why.starts_with(api_quic::LookupError::PREFIX)
}
