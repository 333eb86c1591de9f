//! A mesh with default settings: three nodes with TLS, authentication, audit, history, idempotency and fsync.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use api_client::{
    CallOptions, Client, Consistency, Context, Endpoint, TlsConnect,
    context::{Environment, Flags},
    methods::GetStatus,
};
use futures::{StreamExt as _, TryStreamExt as _, future::select_all};
use proto::v1::{GetPeerRequest, GetStatusRequest, PatchConfigRequest, PatchPeerRequest, Peer, RegisterPeerRequest};
use tokio::time::timeout;
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
};

use crate::{Error, Result, link::Link, load::Target};

/// The label that is patched.
const LABEL: &str = "payload";

/// Number of concurrent registrations.
const REGISTER_CONCURRENCY: usize = 128;

const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The running nodes. Dropping it kills them.
pub struct Mesh {
    processes: harness::Mesh,
    client: Client,
    tls: Arc<TlsConnect>,
}

impl Mesh {
    /// Starts three nodes in real processes.
    ///
    /// # Errors
    /// The nodes do not become ready.
    pub fn start() -> Result<Self> {
        Self::start_with(harness::Options::default())
    }

    /// Starts the nodes with the given options.
    ///
    /// # Errors
    /// The nodes do not become ready.
    pub fn start_with(options: harness::Options) -> Result<Self> {
        Self::connect(harness::Mesh::start(options)?)
    }

    /// Starts three nodes from the programs of another build.
    pub(crate) fn start_from(programs: harness::Programs) -> Result<Self> {
        Self::connect(harness::Mesh::start_from(programs, harness::Options::default())?)
    }

    fn connect(processes: harness::Mesh) -> Result<Self> {
        let call = |doing: &str| {
            let doing = doing.to_owned();
            move |error| Error::Call { doing, error }
        };
        let flags = Flags {
            context: Some(processes.context("admin")),
            ..Flags::default()
        };
        let environment: Environment = std::iter::empty().collect();
        let context = Context::load(&flags, &environment).map_err(call("reading the context"))?;
        let ca = context.read_ca().map_err(call("reading the CA"))?;
        let tls = TlsConnect::new(ca.as_deref(), None).map_err(call("TLS"))?;
        let client = Client::new(&context).map_err(call("creating a client"))?;
        Ok(Self {
            processes,
            client,
            tls: Arc::new(tls),
        })
    }

    /// Returns an admin's client.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The processes.
    pub fn processes(&self) -> &harness::Mesh {
        &self.processes
    }

    /// Returns the processes, for killing and restarting them.
    pub fn processes_mut(&mut self) -> &mut harness::Mesh {
        &mut self.processes
    }

    /// Raises the limit on peers to at least `peers`.
    ///
    /// # Errors
    /// The mesh rejects the change.
    pub async fn limit_peers(&self, peers: usize) -> Result<()> {
        self.set_limit("limits.peers", peers.max(10_000)).await
    }

    /// Sets a limit of the mesh's configuration, such as `limits.shards`.
    pub(crate) async fn set_limit(&self, name: &str, limit: usize) -> Result<()> {
        let value = prost_types::Value {
            kind: Some(prost_types::value::Kind::StringValue(limit.to_string())),
        };
        let request = PatchConfigRequest {
            settings: BTreeMap::from([(name.to_owned(), value)]).into_iter().collect(),
            ..Default::default()
        };
        let patched = self.client.patch_config(request).await;
        patched.map(drop).map_err(|error| Error::Call {
            doing: format!("setting {name} to {limit}"),
            error,
        })
    }

    /// The nodes' process ids.
    pub fn pids(&self) -> Vec<u32> {
        let nodes = self.processes.info().clusters.iter().flat_map(|cluster| &cluster.nodes);
        nodes.map(|node| node.pid).collect()
    }

    /// Registers the peers whose labels are patched.
    ///
    /// # Errors
    /// A registration fails.
    pub async fn register(&self, peers: usize) -> Result<()> {
        self.register_range(0..peers).await
    }

    /// Registers the peers with these numbers.
    pub(crate) async fn register_range(&self, peers: Range<usize>) -> Result<()> {
        let register = |key: usize| async move {
            let request = RegisterPeerRequest {
                id: peer_id(key),
                endpoints: vec!["127.0.0.1:1".into()],
                ..Default::default()
            };
            let registered = self.client.register_peer(request).await;
            registered.map_err(|error| Error::Call {
                doing: format!("registering {}", peer_id(key)),
                error,
            })
        };
        futures::stream::iter(peers.map(register))
            .buffer_unordered(REGISTER_CONCURRENCY)
            .try_for_each(|_| async { Ok(()) })
            .await
    }

    /// Returns the TLS settings and the leader's endpoint.
    ///
    /// # Errors
    /// There is no leader within 30 s.
    pub async fn leader(&self) -> Result<(Arc<TlsConnect>, Endpoint)> {
        let leader = self.named_leader(|by, leader| by == leader).await?;
        Ok((Arc::clone(&self.tls), leader))
    }

    /// Asks all nodes at once for their leader. Returns the first for which `counts(asked node, its leader)` holds.
    pub(crate) async fn named_leader(&self, counts: fn(u64, u64) -> bool) -> Result<Endpoint> {
        let ask = async |node: Endpoint| loop {
            let options = CallOptions {
                only: Some(node.clone()),
                consistency: Some(Consistency::Local),
                ..Default::default()
            };
            let response = self.client.call::<GetStatus>(GetStatusRequest {}, options).await;
            if let Ok(status) = response.map(|response| response.message)
                && let Some(leader) = status.leader
                && status.quorum
                && counts(status.answered_by, leader.id)
            {
                return leader.id;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        let first = select_all(self.endpoints().iter().map(|node| Box::pin(ask(node.clone()))));
        let (leader, ..) = timeout(LEADER_TIMEOUT, first).await.map_err(|_| Error::Timeout {
            what: "a node to lead".into(),
            seconds: LEADER_TIMEOUT.as_secs(),
        })?;
        self.endpoint(leader)
    }

    /// Returns the endpoints of all nodes.
    pub(crate) fn endpoints(&self) -> &[Endpoint] {
        self.client.endpoints()
    }

    /// Returns the id of the node that serves `endpoint`.
    pub(crate) fn node_at(&self, endpoint: &Endpoint) -> Result<u64> {
        for node in self.processes.ids() {
            if self.endpoint(node)? == *endpoint {
                return Ok(node);
            }
        }
        Err(Error::Invalid(format!("cannot find a node at {endpoint}")))
    }

    /// Returns a node's endpoint.
    ///
    /// # Errors
    /// There is no such node.
    pub fn endpoint(&self, node: u64) -> Result<Endpoint> {
        let api = &self.processes.node(node)?.api;
        api.parse()
            .map_err(|error| Error::Invalid(format!("the endpoint {api} of node {node} is invalid: {error}")))
    }

    /// Returns a node's latest local revision, or `None` if it has no vote yet.
    ///
    /// # Errors
    /// The node does not respond in time.
    pub async fn revision(&self, node: &Endpoint, timeout: Duration) -> Result<Option<u64>> {
        let options = CallOptions {
            only: Some(node.clone()),
            timeout: Some(timeout),
            consistency: Some(Consistency::Local),
            ..Default::default()
        };
        let response = self.client.call::<GetStatus>(GetStatusRequest {}, options).await;
        let response = response.map_err(|error| Error::Call {
            doing: "reading the latest revision".to_owned(),
            error,
        })?;
        let status = response.message;
        let voteless = status
            .warnings
            .iter()
            .any(|warning| warning.contains("has no vote yet"));
        Ok((!voteless).then_some(status.revision))
    }

    /// Returns a node's metrics in the text format.
    pub(crate) async fn metrics(&self, node: u64) -> Result<String> {
        let failed = |why: String| Error::Invalid(format!("cannot read the metrics of node {node}: {why}"));
        let link = Link::open(&self.tls, &self.endpoint(node)?).await?;
        let bearer = format!("Bearer {}", self.processes.info().tokens.observe);
        let response = link.get("/metrics", &bearer).await;
        let body = response.map_err(|status| failed(status.to_string()))?.into_body();
        let body = http_body_util::BodyExt::collect(body).await;
        let bytes = body.map_err(|error| failed(error.to_string()))?.to_bytes();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Returns the load's operations with an operator's token.
    ///
    /// # Errors
    /// The token is not a valid header value.
    pub fn target(&self) -> Result<MeshTarget> {
        self.target_with_token(&self.processes.info().tokens.operate)
    }

    /// Returns the load's operations with an admin's token.
    ///
    /// # Errors
    /// The token is not a valid header value.
    pub fn admin_target(&self) -> Result<MeshTarget> {
        self.target_with_token(&self.processes.info().tokens.admin)
    }

    fn target_with_token(&self, token: &str) -> Result<MeshTarget> {
        let authorization = format!("Bearer {token}")
            .parse()
            .map_err(|_| Error::Invalid("the token is not a valid header value".to_owned()))?;
        Ok(MeshTarget { authorization })
    }

    /// Returns the endpoint of a node other than this one.
    ///
    /// # Errors
    /// There is no other node.
    pub fn other_endpoint(&self, endpoint: &Endpoint) -> Result<Endpoint> {
        let other = self.client.endpoints().iter().find(|other| *other != endpoint);
        other
            .cloned()
            .ok_or_else(|| Error::Invalid("cannot pick another node: the mesh has only one".to_owned()))
    }
}

/// The load's operations on the mesh. Every call carries a token, and every write its own idempotency key.
#[derive(Debug, Clone)]
pub struct MeshTarget {
    authorization: MetadataValue<Ascii>,
}

impl MeshTarget {
    /// Wraps a message in a request with the token.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request
            .metadata_mut()
            .insert("authorization", self.authorization.clone());
        request
    }
}

impl Target for MeshTarget {
    async fn put(&self, link: &Link, key: usize, value: String) -> std::result::Result<(), Status> {
        let request = PatchPeerRequest {
            id: peer_id(key),
            labels: BTreeMap::from([(LABEL.to_owned(), value)]).into_iter().collect(),
            idempotency_key: ulid(),
            ..Default::default()
        };
        let _: Peer = link
            .unary("/meshkit.v1.PeerService/PatchPeer", self.request(request))
            .await?;
        Ok(())
    }

    async fn get(&self, link: &Link, key: usize) -> std::result::Result<(), Status> {
        let peer: Peer = link
            .unary(
                "/meshkit.v1.PeerService/GetPeer",
                self.request(GetPeerRequest { id: peer_id(key) }),
            )
            .await?;
        if peer.labels.contains_key(LABEL) {
            Ok(())
        } else {
            Err(Status::not_found("no value"))
        }
    }
}

pub(crate) fn peer_id(key: usize) -> String {
    format!("bench-{key}")
}

/// A fresh idempotency key.
fn ulid() -> String {
    let wall_ms = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis();
    ulid::Ulid::from_parts(u64::try_from(wall_ms).unwrap_or(u64::MAX), rand::random()).to_string()
}
