//! A scripted node that records its requests. It speaks real gRPC on a real socket.
#![allow(dead_code, reason = "each of the test programs that use it uses a part")]

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use proto::v1::{
    self, Problem, audit_service_server::AuditServiceServer, auth_service_server::AuthServiceServer,
    cluster_service_server::ClusterServiceServer, operation_service_server::OperationServiceServer,
    peer_service_server::PeerServiceServer,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::{Code, Request, Response, Status, body::Body};
use tower::Service as _;

/// Binds a TCP port without listening, until the process ends. Returns its address, at which connections are refused.
///
/// Closing a socket is not enough, because the kernel may give its port to another test at once.
pub fn keep_closed(address: SocketAddr) -> SocketAddr {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("an option");
    socket.bind(address).expect("a port");
    let address = socket.local_addr().expect("its address");
    std::mem::forget(socket);
    address
}

/// The node's reply to one request.
#[derive(Clone)]
#[allow(clippy::large_enum_variant, reason = "a handful of them, in tests")]
pub enum Reply {
    /// The encoded response and its metadata.
    Message(Vec<u8>, Vec<(&'static str, String)>),
    /// A refusal with its problem document.
    Problem(Code, Problem),
    /// A gRPC status without details, as a proxy would send.
    Bare(Code, &'static str),
    /// No response, for longer than any test waits.
    Silence,
    /// A reply after a delay.
    Late(Duration, Box<Reply>),
}

impl Reply {
    /// A message without metadata.
    pub fn ok(message: &impl Message) -> Self {
        Self::Message(message.encode_to_vec(), Vec::new())
    }

    /// A message with the usual metadata of a mutation's response.
    pub fn at(message: &impl Message, revision: u64) -> Self {
        let metadata = vec![
            ("mesh-revision", revision.to_string()),
            ("mesh-epoch", "1".to_owned()),
            ("etag", format!("e{revision}")),
        ];
        Self::Message(message.encode_to_vec(), metadata)
    }

    /// The messages of a watch. The stream breaks off after the last one.
    pub fn watch(messages: &[impl Message]) -> Self {
        Self::ok(&Frames {
            frames: messages.iter().map(Message::encode_to_vec).collect(),
            stays_open: false,
        })
    }

    /// A watch that falls silent after its first message.
    pub fn silent_watch(first: &impl Message) -> Self {
        Self::ok(&Frames {
            frames: vec![first.encode_to_vec()],
            stays_open: true,
        })
    }

    /// Replaces a message's metadata.
    pub fn with_headers(self, headers: Vec<(&'static str, String)>) -> Self {
        let Self::Message(message, _) = self else {
            panic!("no message")
        };
        Self::Message(message, headers)
    }

    /// A retryable refusal with this code.
    pub fn unavailable(code: &str) -> Self {
        let problem = Problem {
            code: code.into(),
            retryable: true,
            ..Problem::default()
        };
        Self::Problem(Code::Unavailable, problem)
    }

    /// `not_leader`, with the leader's endpoint if one is given.
    pub fn not_leader(api: Option<&str>) -> Self {
        let leader = api.map(|api| v1::problem::Leader {
            id: 9,
            api: api.to_owned(),
        });
        let problem = Problem {
            code: "not_leader".into(),
            detail: "node 1 follows".into(),
            retryable: true,
            leader,
            ..Problem::default()
        };
        Self::Problem(Code::Unavailable, problem)
    }
}

/// One recorded request.
#[derive(Debug, Clone)]
pub struct RecordedRequest {
    pub method: &'static str,
    pub body: Vec<u8>,
    pub metadata: BTreeMap<String, String>,
}

impl RecordedRequest {
    /// The request message.
    pub fn message<M: Message + Default>(&self) -> M {
        M::decode(self.body.as_slice()).unwrap_or_else(|error| panic!("{}: {error}", self.method))
    }
}

/// The node. Clones are the same node.
#[derive(Clone, Default)]
pub struct Fake {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    replies: BTreeMap<&'static str, VecDeque<Reply>>,
    asked: Vec<RecordedRequest>,
    routing: Option<v1::Routing>,
    is_paused: bool,
    listener: Option<(SocketAddr, tokio::task::JoinHandle<()>)>,
}

impl Fake {
    /// Queues replies for the next requests of `method`. The last reply repeats for all later ones.
    pub fn says(&self, method: &'static str, replies: impl IntoIterator<Item = Reply>) -> &Self {
        self.lock().replies.entry(method).or_default().extend(replies);
        self
    }

    /// Returns all requests so far.
    pub fn asked(&self) -> Vec<RecordedRequest> {
        self.lock().asked.clone()
    }

    /// Returns the requests of one method so far.
    pub fn requests<M: Message + Default>(&self, method: &str) -> Vec<M> {
        self.asked()
            .iter()
            .filter(|asked| asked.method == method)
            .map(RecordedRequest::message)
            .collect()
    }

    /// Waits for the first request of a method.
    pub async fn until_asked(&self, method: &str) {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
        while self.requests::<()>(method).is_empty() {
            assert!(tokio::time::Instant::now() < deadline, "no request for {method}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Sets the routing table that is sent to clients which know another version.
    pub fn routes(&self, routing: Option<v1::Routing>) {
        self.lock().routing = routing;
    }

    /// A paused node accepts connections, and never responds to the requests that arrive meanwhile.
    pub fn pause(&self, is_paused: bool) {
        self.lock().is_paused = is_paused;
    }

    /// Closes the port.
    pub async fn stop(&self) {
        let (address, listener) = self.lock().listener.take().expect("it serves");
        listener.abort();
        drop(listener.await);
        keep_closed(address);
    }

    /// Serves without TLS on a port of its own until the test ends.
    pub async fn serve(&self) -> SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .unwrap_or_else(|error| panic!("{error}"));
        let address = listener.local_addr().unwrap_or_else(|error| panic!("{error}"));
        self.lock().listener = Some((address, tokio::spawn(self.clone().accept(listener))));
        address
    }

    /// Serves what the listener accepts.
    pub async fn accept(self, listener: tokio::net::TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(self.clone().connection(stream));
        }
    }

    /// Speaks HTTP/2 on one stream until it ends.
    pub async fn connection(self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
        let service = service_fn(move |request: http::Request<Incoming>| self.clone().dispatch(request));
        let serving = http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service);
        drop(serving.await);
    }

    /// Handles one request from any transport.
    pub async fn dispatch<B>(self, request: http::Request<B>) -> Result<http::Response<Body>, Infallible>
    where
        B: hyper::body::Body + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>> + Send,
    {
        let service = request.uri().path().split('/').nth(1).unwrap_or_default().to_owned();
        match service.as_str() {
            "meshkit.v1.PeerService" => PeerServiceServer::new(self).call(request).await,
            "meshkit.v1.OperationService" => OperationServiceServer::new(self).call(request).await,
            "meshkit.v1.ApprovalService" => {
                v1::approval_service_server::ApprovalServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.AuditService" => AuditServiceServer::new(self).call(request).await,
            "meshkit.v1.ClusterService" => ClusterServiceServer::new(self).call(request).await,
            "meshkit.v1.ClusterDescriptorService" => {
                v1::cluster_descriptor_service_server::ClusterDescriptorServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.ConfigService" => {
                v1::config_service_server::ConfigServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.NodeService" => {
                v1::node_service_server::NodeServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.BackupService" => {
                v1::backup_service_server::BackupServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.NamespaceService" => {
                v1::namespace_service_server::NamespaceServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.ShardService" => {
                v1::shard_service_server::ShardServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.PresenceService" => {
                v1::presence_service_server::PresenceServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.ServingService" => {
                v1::serving_service_server::ServingServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.HeartbeatService" => {
                v1::heartbeat_service_server::HeartbeatServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.RebalanceService" => {
                v1::rebalance_service_server::RebalanceServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.WatchService" => {
                v1::watch_service_server::WatchServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.ReplicationService" => {
                v1::replication_service_server::ReplicationServiceServer::new(self)
                    .call(request)
                    .await
            }
            "meshkit.v1.AuthService" => AuthServiceServer::new(self).call(request).await,
            _ => Ok(Status::unimplemented("no such service").into_http()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn handle<Q: Message, A: Message + Default>(
        &self,
        method: &'static str,
        request: Request<Q>,
    ) -> Result<Response<A>, Status> {
        if self.lock().is_paused {
            std::future::pending::<()>().await;
        }
        let known = request.metadata().get("mesh-routing").cloned();
        let routing = self.lock().routing.clone();
        let mut result = self.reply(method, request).await;
        if let Some(routing) = routing.filter(|routing| known.is_some_and(|known| known != routing.version.to_string()))
        {
            let metadata = result
                .as_mut()
                .map_or_else(Status::metadata_mut, Response::metadata_mut);
            metadata.insert_bin(
                "mesh-routing-bin",
                tonic::metadata::MetadataValue::from_bytes(&routing.encode_to_vec()),
            );
        }
        result
    }

    async fn reply<Q: Message, A: Message + Default>(
        &self,
        method: &'static str,
        request: Request<Q>,
    ) -> Result<Response<A>, Status> {
        let metadata = request.metadata().iter().filter_map(|entry| match entry {
            tonic::metadata::KeyAndValueRef::Ascii(key, value) => {
                Some((key.to_string(), value.to_str().ok()?.to_owned()))
            }
            tonic::metadata::KeyAndValueRef::Binary(..) => None,
        });
        let asked = RecordedRequest {
            method,
            metadata: metadata.collect(),
            body: request.get_ref().encode_to_vec(),
        };
        let reply = {
            let mut state = self.lock();
            state.asked.push(asked);
            let replies = state.replies.entry(method).or_default();
            if replies.len() > 1 {
                replies.pop_front()
            } else {
                replies.front().cloned()
            }
        };
        let reply = match reply {
            Some(Reply::Late(delay, reply)) => {
                tokio::time::sleep(delay).await;
                Some(*reply)
            }
            reply => reply,
        };
        match reply {
            Some(Reply::Late(..)) => panic!("a reply is delayed twice"),
            None => Err(Status::unimplemented(format!("no reply is scripted for {method}"))),
            Some(Reply::Bare(code, message)) => Err(Status::new(code, message)),
            Some(Reply::Silence) => {
                tokio::time::sleep(Duration::from_secs(3_600)).await;
                Err(Status::internal("the client has timed out"))
            }
            Some(Reply::Problem(code, problem)) => Err(status(code, &problem)),
            Some(Reply::Message(bytes, metadata)) => {
                let mut response =
                    Response::new(A::decode(bytes.as_slice()).map_err(|error| Status::internal(error.to_string()))?);
                for (name, value) in metadata {
                    // Binary values are already in base64, as on the wire.
                    let value = http::HeaderValue::try_from(value).map_err(|_| Status::internal("metadata"))?;
                    response.metadata_mut().as_mut().insert(name, value);
                }
                Ok(response)
            }
        }
    }
}

/// A status as the server builds it: ErrorInfo and Problem among the details.
pub fn status(code: Code, problem: &Problem) -> Status {
    let info = tonic_types::pb::ErrorInfo {
        reason: problem.code.clone(),
        domain: "meshkit".into(),
        ..Default::default()
    };
    let any = |name: &str, value| prost_types::Any {
        type_url: format!("type.googleapis.com/{name}"),
        value,
    };
    let details = vec![
        any("google.rpc.ErrorInfo", info.encode_to_vec()),
        any("meshkit.v1.Problem", problem.encode_to_vec()),
    ];
    let body = tonic_types::pb::Status {
        code: code.into(),
        message: problem.detail.clone(),
        details,
    };
    Status::with_details(code, problem.detail.clone(), body.encode_to_vec().into())
}

/// Metadata of a `SaveBackup` reply: break off after the data.
pub const BREAKS_OFF: &str = "fake-breaks-off";

#[tonic::async_trait]
impl v1::backup_service_server::BackupService for Fake {
    type SaveBackupStream =
        std::pin::Pin<Box<dyn tonic::codegen::tokio_stream::Stream<Item = Result<v1::BackupChunk, Status>> + Send>>;

    /// The data of one reply, in small pieces.
    async fn save_backup(
        &self,
        request: Request<v1::SaveBackupRequest>,
    ) -> Result<Response<Self::SaveBackupStream>, Status> {
        let whole: Response<v1::BackupChunk> = self.handle("SaveBackup", request).await?;
        let breaks_off = whole.metadata().contains_key(BREAKS_OFF);
        let data = whole.into_inner().data;
        let mut chunks: Vec<_> = data
            .chunks(1000)
            .map(|data| Ok(v1::BackupChunk { data: data.to_vec() }))
            .collect();
        if breaks_off {
            chunks.push(Err(Status::unavailable("the connection broke")));
        }
        Ok(Response::new(Box::pin(tonic::codegen::tokio_stream::iter(chunks))))
    }
}

/// The name under which a stream's heartbeats after the first are scripted. A refusal ends the stream.
pub const LATER_HEARTBEAT: &str = "later heartbeat";

#[tonic::async_trait]
impl v1::heartbeat_service_server::HeartbeatService for Fake {
    type StreamHeartbeatsStream = tonic::codegen::BoxStream<v1::HeartbeatResponse>;

    async fn stream_heartbeats(
        &self,
        request: Request<tonic::Streaming<v1::HeartbeatRequest>>,
    ) -> Result<Response<Self::StreamHeartbeatsStream>, Status> {
        use futures::{StreamExt as _, stream};
        let (metadata, extensions, mut requests) = request.into_parts();
        let first = Request::from_parts(metadata, extensions, requests.message().await?.unwrap_or_default());
        let later = stream::unfold((self.clone(), requests), |(node, mut requests)| async move {
            let request = Request::new(requests.message().await.ok()??);
            let response = node.handle(LATER_HEARTBEAT, request).await.ok()?;
            Some((Ok(response.into_inner()), (node, requests)))
        });
        let response = self.handle("StreamHeartbeats", first).await?;
        Ok(response.map(|first| stream::iter([Ok(first)]).chain(later).boxed()))
    }
}

/// The encoded messages of a stream.
#[derive(Message)]
struct Frames {
    #[prost(bytes = "vec", repeated, tag = "1")]
    frames: Vec<Vec<u8>>,
    #[prost(bool, tag = "2")]
    stays_open: bool,
}

macro_rules! watches {
    ($($method:ident = $name:literal ($request:ident) -> $stream:ident<$message:ident>;)*) => {
        #[tonic::async_trait]
        impl v1::watch_service_server::WatchService for Fake {
            $(
                type $stream = tonic::codegen::BoxStream<v1::$message>;

                async fn $method(&self, request: Request<v1::$request>) -> Result<Response<Self::$stream>, Status> {
                    use tonic::codegen::tokio_stream::{self, StreamExt as _};
                    let (metadata, Frames { frames, stays_open }, extensions) = self.handle($name, request).await?.into_parts();
                    let decode = |frame: Vec<u8>| v1::$message::decode(&*frame).map_err(|_| Status::internal("frame"));
                    let silence = tokio_stream::pending().take(usize::from(stays_open));
                    let messages = tokio_stream::iter(frames.into_iter().map(decode));
                    let stream: Self::$stream = Box::pin(messages.chain(silence));
                    Ok(Response::from_parts(metadata, stream, extensions))
                }
            )*
        }
    };
}

watches! {
    watch = "Watch" (WatchRequest) -> WatchStream<WatchMessage>;
    watch_peers = "WatchPeers" (WatchPeersRequest) -> WatchPeersStream<WatchMessage>;
    watch_operations = "WatchOperations" (WatchOperationsRequest) -> WatchOperationsStream<WatchMessage>;
    watch_clusters = "WatchClusters" (WatchClustersRequest) -> WatchClustersStream<WatchMessage>;
    watch_config = "WatchConfig" (WatchConfigRequest) -> WatchConfigStream<WatchMessage>;
    watch_approvals = "WatchApprovals" (WatchApprovalsRequest) -> WatchApprovalsStream<WatchMessage>;
    watch_namespaces = "WatchNamespaces" (WatchNamespacesRequest) -> WatchNamespacesStream<WatchMessage>;
    watch_shards = "WatchShards" (WatchShardsRequest) -> WatchShardsStream<WatchMessage>;
    watch_rebalance_plans = "WatchRebalancePlans" (WatchRebalancePlansRequest) -> WatchRebalancePlansStream<WatchMessage>;
    watch_rebalancer = "WatchRebalancer" (WatchRebalancerRequest) -> WatchRebalancerStream<WatchMessage>;
    watch_audit = "WatchAudit" (WatchAuditRequest) -> WatchAuditStream<WatchAuditMessage>;
}

macro_rules! services {
    ($($module:ident::$service:ident { $($method:ident = $name:literal ($request:ident) -> $response:ident;)* })*) => {
        $(
            #[tonic::async_trait]
            impl v1::$module::$service for Fake {
                $(
                    async fn $method(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                        self.handle($name, request).await
                    }
                )*
            }
        )*
    };
}

services! {
    peer_service_server::PeerService {
        list_peers = "ListPeers" (ListPeersRequest) -> ListPeersResponse;
        get_peer = "GetPeer" (GetPeerRequest) -> Peer;
        register_peer = "RegisterPeer" (RegisterPeerRequest) -> Peer;
        patch_peer = "PatchPeer" (PatchPeerRequest) -> Peer;
        deregister_peer = "DeregisterPeer" (DeregisterPeerRequest) -> Peer;
        cordon_peer = "CordonPeer" (CordonPeerRequest) -> Peer;
        uncordon_peer = "UncordonPeer" (UncordonPeerRequest) -> Peer;
        drain_peer = "DrainPeer" (DrainPeerRequest) -> Peer;
        drain_peers = "DrainPeers" (DrainPeersRequest) -> Operation;
        undrain_peer = "UndrainPeer" (UndrainPeerRequest) -> Peer;
    }
    operation_service_server::OperationService {
        list_operations = "ListOperations" (ListOperationsRequest) -> ListOperationsResponse;
        get_operation = "GetOperation" (GetOperationRequest) -> Operation;
        cancel_operation = "CancelOperation" (CancelOperationRequest) -> Operation;
    }
    namespace_service_server::NamespaceService {
        list_namespaces = "ListNamespaces" (ListNamespacesRequest) -> ListNamespacesResponse;
        get_namespace = "GetNamespace" (GetNamespaceRequest) -> Namespace;
        get_forwarding_key = "GetForwardingKey" (GetForwardingKeyRequest) -> ForwardingKey;
        create_namespace = "CreateNamespace" (CreateNamespaceRequest) -> Namespace;
        reshape_namespace = "ReshapeNamespace" (ReshapeNamespaceRequest) -> Namespace;
        set_namespace_policy = "SetNamespacePolicy" (SetNamespacePolicyRequest) -> Namespace;
        bind_store = "BindStore" (BindStoreRequest) -> StoreBinding;
        forget_store = "ForgetStore" (ForgetStoreRequest) -> Namespace;
        delete_namespace = "DeleteNamespace" (DeleteNamespaceRequest) -> Namespace;
    }
    shard_service_server::ShardService {
        list_shards = "ListShards" (ListShardsRequest) -> ListShardsResponse;
        get_shard = "GetShard" (GetShardRequest) -> Shard;
        locate_shard = "LocateShard" (LocateShardRequest) -> Shard;
        list_shard_history = "ListShardHistory" (ListShardHistoryRequest) -> ListShardHistoryResponse;
        diff_shards = "DiffShards" (DiffShardsRequest) -> DiffShardsResponse;
        simulate_shards = "SimulateShards" (SimulateShardsRequest) -> SimulateShardsResponse;
        move_shard = "MoveShard" (MoveShardRequest) -> Shard;
        cancel_move = "CancelMove" (CancelMoveRequest) -> Shard;
        acknowledge_move = "AcknowledgeMove" (AcknowledgeMoveRequest) -> Shard;
        pause_shard = "PauseShard" (PauseShardRequest) -> Shard;
        resume_shard = "ResumeShard" (ResumeShardRequest) -> Shard;
        disable_shard = "DisableShard" (DisableShardRequest) -> Shard;
        enable_shard = "EnableShard" (EnableShardRequest) -> Shard;
        split_shard = "SplitShard" (SplitShardRequest) -> ResizeShardsResponse;
        merge_shards = "MergeShards" (MergeShardsRequest) -> ResizeShardsResponse;
    }
    presence_service_server::PresenceService {
        heartbeat = "Heartbeat" (HeartbeatRequest) -> HeartbeatResponse;
        report_requests = "ReportRequests" (ReportRequestsRequest) -> ReportRequestsResponse;
        list_presence = "ListPresence" (ListPresenceRequest) -> ListPresenceResponse;
        list_shard_loads = "ListShardLoads" (ListShardLoadsRequest) -> ListShardLoadsResponse;
        get_shard_heat = "GetShardHeat" (GetShardHeatRequest) -> GetShardHeatResponse;
    }
    serving_service_server::ServingService {
        list_services = "ListServices" (ListServicesRequest) -> ListServicesResponse;
        get_service = "GetService" (GetServiceRequest) -> Service;
        explain_key = "ExplainKey" (ExplainKeyRequest) -> KeyTimeline;
        list_key_agents = "ListKeyAgents" (ListKeyAgentsRequest) -> ListKeyAgentsResponse;
        restart_key = "RestartKey" (RestartKeyRequest) -> KeyAgent;
        stop_key = "StopKey" (StopKeyRequest) -> KeyAgent;
    }
    rebalance_service_server::RebalanceService {
        list_rebalance_plans = "ListRebalancePlans" (ListRebalancePlansRequest) -> ListRebalancePlansResponse;
        get_rebalance_plan = "GetRebalancePlan" (GetRebalancePlanRequest) -> RebalancePlan;
        create_rebalance_plan = "CreateRebalancePlan" (CreateRebalancePlanRequest) -> RebalancePlan;
        approve_rebalance_plan = "ApproveRebalancePlan" (ApproveRebalancePlanRequest) -> RebalancePlan;
        reject_rebalance_plan = "RejectRebalancePlan" (RejectRebalancePlanRequest) -> RebalancePlan;
        cancel_rebalance_plan = "CancelRebalancePlan" (CancelRebalancePlanRequest) -> RebalancePlan;
        pause_rebalance_plan = "PauseRebalancePlan" (PauseRebalancePlanRequest) -> RebalancePlan;
        resume_rebalance_plan = "ResumeRebalancePlan" (ResumeRebalancePlanRequest) -> RebalancePlan;
        rollback_rebalance_plan = "RollbackRebalancePlan" (RollbackRebalancePlanRequest) -> RebalancePlan;
        get_rebalancer = "GetRebalancer" (GetRebalancerRequest) -> Rebalancer;
        explain_rebalancer = "ExplainRebalancer" (ExplainRebalancerRequest) -> RebalancerExplanation;
    }
    approval_service_server::ApprovalService {
        list_approvals = "ListApprovals" (ListApprovalsRequest) -> ListApprovalsResponse;
        get_approval = "GetApproval" (GetApprovalRequest) -> Approval;
        approve_approval = "ApproveApproval" (ApproveApprovalRequest) -> Approval;
        reject_approval = "RejectApproval" (RejectApprovalRequest) -> Approval;
    }
    audit_service_server::AuditService {
        list_audit_records = "ListAuditRecords" (ListAuditRecordsRequest) -> ListAuditRecordsResponse;
        list_audit_checkpoints = "ListAuditCheckpoints" (ListAuditCheckpointsRequest) -> ListAuditCheckpointsResponse;
    }
    cluster_service_server::ClusterService {
        get_status = "GetStatus" (GetStatusRequest) -> Status;
        list_members = "ListMembers" (ListMembersRequest) -> ListMembersResponse;
        remove_member = "RemoveMember" (RemoveMemberRequest) -> ListMembersResponse;
        transfer_leadership = "TransferLeadership" (TransferLeadershipRequest) -> Status;
        invite_member = "InviteMember" (InviteMemberRequest) -> Invitation;
        add_member = "AddMember" (AddMemberRequest) -> ListMembersResponse;
        promote_member = "PromoteMember" (PromoteMemberRequest) -> ListMembersResponse;
        list_alarms = "ListAlarms" (ListAlarmsRequest) -> ListAlarmsResponse;
        disarm_alarm = "DisarmAlarm" (DisarmAlarmRequest) -> ListAlarmsResponse;
        get_history = "GetHistory" (GetHistoryRequest) -> History;
        compact_history = "CompactHistory" (CompactHistoryRequest) -> Compaction;
        compact_archived_history = "CompactArchivedHistory" (CompactArchivedHistoryRequest) -> Compaction;
        get_upgrade = "GetUpgrade" (GetUpgradeRequest) -> Upgrade;
        finalize_upgrade = "FinalizeUpgrade" (FinalizeUpgradeRequest) -> FeatureLevel;
    }
    cluster_descriptor_service_server::ClusterDescriptorService {
        list_clusters = "ListClusters" (ListClustersRequest) -> ListClustersResponse;
        get_cluster = "GetCluster" (GetClusterRequest) -> Cluster;
        apply_cluster = "ApplyCluster" (ApplyClusterRequest) -> Cluster;
        promote_cluster = "PromoteCluster" (PromoteClusterRequest) -> Cluster;
        demote_cluster = "DemoteCluster" (DemoteClusterRequest) -> Cluster;
        failback_cluster = "FailbackCluster" (FailbackClusterRequest) -> Cluster;
    }
    replication_service_server::ReplicationService {
        get_replication = "GetReplication" (GetReplicationRequest) -> ReplicationStatus;
        list_tail = "ListTail" (ListTailRequest) -> ListTailResponse;
        import_tail = "ImportTail" (ImportTailRequest) -> ImportTailResponse;
        reseed = "Reseed" (ReseedRequest) -> ReplicationStatus;
        list_cluster_trail = "ListClusterTrail" (ListClusterTrailRequest) -> ListClusterTrailResponse;
        get_hand_over = "GetHandOver" (GetHandOverRequest) -> HandOver;
        deliver_hand_over = "DeliverHandOver" (DeliverHandOverRequest) -> ReplicationStatus;
    }
    config_service_server::ConfigService {
        get_config = "GetConfig" (GetConfigRequest) -> Config;
        patch_config = "PatchConfig" (PatchConfigRequest) -> Config;
        list_config_versions = "ListConfigVersions" (ListConfigVersionsRequest) -> ListConfigVersionsResponse;
        rollback_config = "RollbackConfig" (RollbackConfigRequest) -> Config;
    }
    node_service_server::NodeService {
        get_node_report = "GetNodeReport" (GetNodeReportRequest) -> NodeReport;
        set_log_level = "SetLogLevel" (SetLogLevelRequest) -> LogLevel;
    }
    auth_service_server::AuthService {
        can_i = "CanI" (CanIRequest) -> CanIResponse;
        list_actions = "ListActions" (ListActionsRequest) -> ListActionsResponse;
        begin_session = "BeginSession" (BeginSessionRequest) -> Session;
        get_session = "GetSession" (GetSessionRequest) -> Session;
        end_session = "EndSession" (EndSessionRequest) -> EndSessionsResponse;
        revoke_sessions = "RevokeSessions" (RevokeSessionsRequest) -> EndSessionsResponse;
        revoke_credentials = "RevokeCredentials" (RevokeCredentialsRequest) -> Revocation;
        list_revocations = "ListRevocations" (ListRevocationsRequest) -> ListRevocationsResponse;
        lift_revocation = "LiftRevocation" (LiftRevocationRequest) -> Revocation;
    }
}
