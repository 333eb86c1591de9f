//! The client: whom it speaks to, as whom, and how one call is carried out.

use std::{ops::RangeInclusive, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost_types::Duration as ProtoDuration;
use proto::{
    codec::Wire as _,
    v1::{GetOperationRequest, Operation},
};
use secrecy::{ExposeSecret as _, SecretString};
use tonic::metadata::{Ascii, MetadataValue};

use crate::{
    Answer, Consistency, Context, Downgrade, Endpoint, Entropy, Error, Meta, Method, Result, Transport,
    error::Attempt,
    methods::{self, Asked, Keyed, Rpc},
    pool::Pool,
    routing::Directory,
    tls::validity,
};

mod attempt;
mod builder;
mod call;
mod outcome;
mod probe;
mod route;
mod scope;
mod stream;
mod target;

pub use builder::Builder;
pub use stream::Stream;

/// Speaks to a mesh. Cheap to clone; clones share connections and what was learnt about the leader.
///
/// Any node will do as an endpoint. A call tries the endpoints in order until one answers, follows the leader where
/// only the leader will do, and repeats what failed on the way, within its deadline. Mutations carry one idempotency
/// key through all of it, so that none is applied twice. Changes of the cluster itself (removing a node, handing over
/// leadership) have no key: once one may have been carried out it is not asked again, and the error says so.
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
    pool: Arc<Pool>,
    transport: Transport,
    credential: Token,
    /// The client certificate's period of validity, in seconds since 1970.
    certificate_validity: Option<RangeInclusive<u64>>,
    warnings: Vec<String>,
    timeout: Duration,
    connect_timeout: Duration,
    attempt_timeout: Duration,
    consistency: Consistency,
    entropy: Arc<dyn Entropy>,
    user_agent: MetadataValue<Ascii>,
    /// The trace that every call is part of.
    traceparent: Option<MetadataValue<Ascii>>,
    directory: Arc<Directory>,
    /// The only cluster that calls may go to.
    pinned: Option<String>,
    recent: Arc<Mutex<target::Recent>>,
    /// The source and age of the last read from a cluster that is not active.
    staleness: Arc<Mutex<Option<(String, Duration)>>>,
}

/// The token, where it comes from a place that may change.
#[derive(Clone)]
enum Token {
    None,
    Fixed(MetadataValue<Ascii>),
    File {
        path: PathBuf,
        last: Arc<Mutex<MetadataValue<Ascii>>>,
    },
}

/// How one call is to be carried out. The default suits nearly all.
#[derive(Debug, Clone, Default)]
pub struct CallOptions {
    /// The whole call's limit, retries included; the client's where absent. A mutation never takes longer than
    /// [`Client::MUTATION_TIMEOUT_MAX`], so that its idempotency key outlives it.
    pub timeout: Option<Duration>,
    /// One request's limit within the call. Where absent it is the client's, or for a change without an idempotency
    /// key, which is not asked twice, the whole call's.
    pub attempt_timeout: Option<Duration>,
    /// How fresh a read must be; the client's where absent.
    pub consistency: Option<Consistency>,
    /// Ask only this endpoint: neither try another nor follow the leader.
    pub only: Option<Endpoint>,
    /// Do not repeat what failed. Redirects to the leader are still followed.
    pub once: bool,
    /// Do not follow a redirect to the leader or to the active cluster: return it as an error.
    pub stay: bool,
    /// For changes whose message has no field for it: look at every check, and change nothing.
    pub dry_run: bool,
    /// For changes whose message has no field for it: makes repeating the call safe. Empty for none.
    pub idempotency_key: String,
}

impl Client {
    /// The longest that a mutation is retried: shorter than the 60 s that a node remembers a ULID key.
    pub const MUTATION_TIMEOUT_MAX: Duration = Duration::from_secs(50);
    /// A call's limit where the context names none.
    pub const TIMEOUT: Duration = Duration::from_secs(10);
    /// The longest that one long poll may wait; the server's limit.
    pub const LONG_POLL_MAX: Duration = Duration::from_secs(60);

    /// A client for `context`. Connects when first used.
    ///
    /// # Errors
    /// `invalid_argument` where the context names no endpoint, or its files cannot be read or used.
    pub fn new(context: &Context) -> Result<Self> {
        Builder::from_context(context)?.build()
    }

    /// The same connections and limits with another token: for a process that speaks for many. What was learnt about
    /// the leader is not shared.
    ///
    /// # Errors
    /// `invalid_argument` where the token holds bytes that no token has.
    pub fn with_token(&self, token: &SecretString) -> Result<Self> {
        let shared = Shared {
            credential: Token::Fixed(bearer(token)?),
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

    /// The endpoints that the client was given.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.shared.endpoints
    }

    /// The limit of a call that states none.
    pub fn timeout(&self) -> Duration {
        self.shared.timeout
    }

    /// The nodes that are spoken to over HTTP/2 now although HTTP/3 was wanted, and why.
    pub fn downgrades(&self) -> Vec<(Endpoint, Downgrade)> {
        self.shared.pool.downgrades()
    }

    /// Carries out one call of the contract. [`CallOptions::default`] is what the typed calls use.
    ///
    /// # Errors
    /// The mesh's refusal; `unavailable` where nobody could be reached or nobody leads; `deadline_exceeded`.
    pub async fn call<M: Method>(&self, request: M::Request, options: CallOptions) -> Result<Answer<M::Response>> {
        let meant = !M::is_dry_run(&request) && !options.dry_run;
        let carried = self.carry(Rpc::of::<M>(), Box::new(Asked::<M>(request)), meant, options);
        let Answer { message, meta } = carried.await?;
        match M::Response::from_wire(message) {
            Ok(message) => Ok(Answer { message, meta }),
            Err(why) => Err(self.unread(&why, &meta, M::MUTATION && meant)),
        }
    }

    /// An answer that is none of the contract. What was to be changed may have been: that much was answered.
    fn unread(&self, why: &prost::DecodeError, meta: &Meta, changes: bool) -> Error {
        self.avoid(&meta.endpoint);
        let detail = format!("{} answered what is not in the contract: {why}", meta.endpoint);
        Error::local("internal", tonic::Code::Internal, detail, "")
            .with_outcome(changes, true, &meta.idempotency_key, false)
            .or_hint("ask another node; where all answer so, use the SDK of the mesh's release")
    }

    /// Boxed, so that it is compiled here and not once more for each method by whoever calls.
    fn carry(
        &self,
        rpc: Rpc,
        request: Box<dyn Keyed>,
        meant: bool,
        options: CallOptions,
    ) -> BoxFuture<'_, Result<Answer<Bytes>>> {
        Box::pin(async move {
            call::Call::new(&self.shared, rpc, request, meant, options)
                .await?
                .run()
                .await
        })
    }

    /// Waits up to `wait` (60 s at most) until the operation has a version above `version` or has ended, and answers
    /// it as it is then. Ask again with the answer's version to follow an operation to its end.
    ///
    /// # Errors
    /// As [`Client::call`]; `not_found` where there is no such operation.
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

impl Shared {
    /// `unavailable`, for endpoints of which none could be reached.
    fn cannot_connect(&self, attempts: Vec<Attempt>) -> Error {
        let error = Error::cannot_connect(attempts);
        let error = match self.transport {
            Transport::Auto | Transport::H2 => error,
            Transport::H3 => error.with_hint(
                "`transport` is h3, so nothing else was tried: with auto or h2 it goes over TCP; else see that UDP reaches \
                 the node on that port, and that it serves HTTP/3 (`[api] http3`)",
            ),
        };
        validity::explain(error, self.certificate_validity.as_ref())
    }

    fn authorization(&self) -> Option<MetadataValue<Ascii>> {
        match &self.credential {
            Token::None => None,
            Token::Fixed(value) => Some(value.clone()),
            Token::File { last, .. } => Some(last.lock().clone()),
        }
    }

    /// Reads the token file again; true where it holds another token than before.
    fn reload_token(&self) -> bool {
        let Token::File { path, last } = &self.credential else {
            return false;
        };
        let Ok(value) = crate::context::read_token(path).and_then(|token| bearer(&token)) else {
            return false;
        };
        let mut last = last.lock();
        let changed = *last != value;
        *last = value;
        changed
    }
}

/// The value of the `authorization` header; marked sensitive, so that no log shows it.
fn bearer(token: &SecretString) -> Result<MetadataValue<Ascii>> {
    let token = api_input::secret::token(token.expose_secret());
    let mut value = MetadataValue::try_from(format!("Bearer {token}")).map_err(|_| {
        Error::invalid(
            "cannot send the token: it contains a line break or another control character",
            "give the token as it was issued, on one line",
        )
    })?;
    value.set_sensitive(true);
    Ok(value)
}
