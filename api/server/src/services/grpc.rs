//! Dispatches to the node's gRPC services, for both network clients and in-process REST calls.

use std::{convert::Infallible, sync::Arc};

use http::{HeaderMap, HeaderValue, Request, Response, header};
use proto::{
    codes::Code,
    v1::{
        self, approval_service_server::ApprovalServiceServer, audit_service_server::AuditServiceServer,
        auth_service_server::AuthServiceServer, backup_service_server::BackupServiceServer,
        cluster_descriptor_service_server::ClusterDescriptorServiceServer,
        cluster_service_server::ClusterServiceServer, config_service_server::ConfigServiceServer,
        heartbeat_service_server::HeartbeatServiceServer, join_service_server::JoinServiceServer,
        namespace_service_server::NamespaceServiceServer, node_service_server::NodeServiceServer,
        operation_service_server::OperationServiceServer, peer_service_server::PeerServiceServer,
        presence_service_server::PresenceServiceServer, rebalance_service_server::RebalanceServiceServer,
        replication_service_server::ReplicationServiceServer, serving_service_server::ServingServiceServer,
        shard_service_server::ShardServiceServer,
    },
};
use tonic::{Status, body::Body, server::NamedService};
use tonic_health::pb::health_server::HealthServer;
use tower::{Service, util::BoxCloneSyncService};

use crate::{
    Error,
    core::Core,
    error::CODE,
    services::{self, presence::stream::HeartbeatStreams},
    watch::Hub,
    wire::{body::RequestBody, encoded},
};

/// The gRPC service that a path belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServiceId {
    Peers,
    Operations,
    Approvals,
    Audit,
    Cluster,
    Clusters,
    Namespaces,
    Shards,
    Presence,
    Serving,
    Heartbeats,
    Join,
    Rebalance,
    Replication,
    Config,
    Backup,
    Node,
    Auth,
    /// Not a tonic service: watches build their own responses (see [`crate::watch`]).
    Watch,
    Health,
    Reflection,
    /// Reflection under its older name, `v1alpha`, which many tools still use.
    AlphaReflection,
}

impl ServiceId {
    /// Returns the service of a path such as `/meshkit.v1.PeerService/DrainPeer`.
    pub(crate) fn of(path: &str) -> Option<Self> {
        let (service, _) = path.strip_prefix('/')?.split_once('/')?;
        match service {
            "meshkit.v1.PeerService" => Some(Self::Peers),
            "meshkit.v1.OperationService" => Some(Self::Operations),
            "meshkit.v1.ApprovalService" => Some(Self::Approvals),
            "meshkit.v1.AuditService" => Some(Self::Audit),
            "meshkit.v1.ClusterService" => Some(Self::Cluster),
            "meshkit.v1.ClusterDescriptorService" => Some(Self::Clusters),
            "meshkit.v1.NamespaceService" => Some(Self::Namespaces),
            "meshkit.v1.ShardService" => Some(Self::Shards),
            "meshkit.v1.PresenceService" => Some(Self::Presence),
            "meshkit.v1.ServingService" => Some(Self::Serving),
            "meshkit.v1.HeartbeatService" => Some(Self::Heartbeats),
            "meshkit.v1.JoinService" => Some(Self::Join),
            "meshkit.v1.RebalanceService" => Some(Self::Rebalance),
            "meshkit.v1.ReplicationService" => Some(Self::Replication),
            "meshkit.v1.ConfigService" => Some(Self::Config),
            "meshkit.v1.NodeService" => Some(Self::Node),
            "meshkit.v1.BackupService" => Some(Self::Backup),
            "meshkit.v1.AuthService" => Some(Self::Auth),
            v1::watch_service_server::SERVICE_NAME => Some(Self::Watch),
            "grpc.health.v1.Health" => Some(Self::Health),
            "grpc.reflection.v1.ServerReflection" => Some(Self::Reflection),
            "grpc.reflection.v1alpha.ServerReflection" => Some(Self::AlphaReflection),
            _ => None,
        }
    }
}

/// All services.
#[derive(Clone)]
pub(crate) struct Services {
    peers: PeerServiceServer<services::Api>,
    operations: OperationServiceServer<services::Api>,
    approvals: ApprovalServiceServer<services::Api>,
    audit: AuditServiceServer<services::Api>,
    cluster: ClusterServiceServer<services::Api>,
    clusters: ClusterDescriptorServiceServer<services::Api>,
    namespaces: NamespaceServiceServer<services::Api>,
    shards: ShardServiceServer<services::Api>,
    presence: PresenceServiceServer<services::Api>,
    serving: ServingServiceServer<services::Api>,
    heartbeats: HeartbeatServiceServer<HeartbeatStreams>,
    join: JoinServiceServer<services::Api>,
    rebalance: RebalanceServiceServer<services::Api>,
    replication: ReplicationServiceServer<services::Api>,
    config: ConfigServiceServer<services::Api>,
    node: NodeServiceServer<services::Api>,
    backup: BackupServiceServer<services::Api>,
    auth: AuthServiceServer<services::Api>,
    health: HealthServer<services::Api>,
    reflection: BoxCloneSyncService<Request<RequestBody>, Response<Body>, Infallible>,
    alpha_reflection: BoxCloneSyncService<Request<RequestBody>, Response<Body>, Infallible>,
}

impl Services {
    pub(crate) fn new(core: Arc<Core>, watches: Arc<Hub>) -> Result<Self, tonic_reflection::server::Error> {
        let limit = core.config.limits.body_bytes_max;
        let api = Arc::new(services::Api::new(core, watches));
        api.register_findings();
        api.track_services();
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        Ok(Self {
            peers: PeerServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            operations: OperationServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            approvals: ApprovalServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            audit: AuditServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            cluster: ClusterServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            clusters: ClusterDescriptorServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            namespaces: NamespaceServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            shards: ShardServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            presence: PresenceServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            serving: ServingServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            heartbeats: HeartbeatServiceServer::new(HeartbeatStreams(Arc::clone(&api)))
                .max_decoding_message_size(limit),
            join: JoinServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            rebalance: RebalanceServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            replication: ReplicationServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            config: ConfigServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            node: NodeServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            backup: BackupServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            auth: AuthServiceServer::from_arc(Arc::clone(&api)).max_decoding_message_size(limit),
            health: HealthServer::from_arc(api).max_decoding_message_size(limit),
            reflection: BoxCloneSyncService::new(reflection().build_v1()?.max_decoding_message_size(limit)),
            alpha_reflection: BoxCloneSyncService::new(reflection().build_v1alpha()?.max_decoding_message_size(limit)),
        })
    }

    /// Calls a service. Services are always ready, and report failures only as a status.
    pub(crate) async fn call(&self, target: ServiceId, request: Request<RequestBody>) -> Response<Body> {
        // Cloning a service clones a reference count.
        let result: Result<_, Infallible> = match target {
            ServiceId::Peers => self.peers.clone().call(request).await,
            ServiceId::Operations => self.operations.clone().call(request).await,
            ServiceId::Approvals => self.approvals.clone().call(request).await,
            ServiceId::Audit => self.audit.clone().call(request).await,
            ServiceId::Cluster => self.cluster.clone().call(request).await,
            ServiceId::Clusters => self.clusters.clone().call(request).await,
            ServiceId::Namespaces => self.namespaces.clone().call(request).await,
            ServiceId::Shards => self.shards.clone().call(request).await,
            ServiceId::Presence => self.presence.clone().call(request).await,
            ServiceId::Serving => self.serving.clone().call(request).await,
            ServiceId::Heartbeats => self.heartbeats.clone().call(request).await,
            ServiceId::Join => self.join.clone().call(request).await,
            ServiceId::Rebalance => self.rebalance.clone().call(request).await,
            ServiceId::Replication => self.replication.clone().call(request).await,
            ServiceId::Config => self.config.clone().call(request).await,
            ServiceId::Node => self.node.clone().call(request).await,
            ServiceId::Backup => self.backup.clone().call(request).await,
            ServiceId::Auth => self.auth.clone().call(request).await,
            ServiceId::Watch => Ok(error_response(unimplemented(), "")),
            ServiceId::Health => self.health.clone().call(request).await,
            ServiceId::Reflection => self.reflection.clone().call(request).await,
            ServiceId::AlphaReflection => self.alpha_reflection.clone().call(request).await,
        };
        match result {
            Ok(response) => encoded::substitute_body(response),
            Err(never) => match never {},
        }
    }
}

/// Returns the names of all served services.
pub(crate) fn service_names() -> [&'static str; 19] {
    [
        <PeerServiceServer<services::Api> as NamedService>::NAME,
        <OperationServiceServer<services::Api> as NamedService>::NAME,
        <ApprovalServiceServer<services::Api> as NamedService>::NAME,
        <AuditServiceServer<services::Api> as NamedService>::NAME,
        <ClusterServiceServer<services::Api> as NamedService>::NAME,
        <ClusterDescriptorServiceServer<services::Api> as NamedService>::NAME,
        <NamespaceServiceServer<services::Api> as NamedService>::NAME,
        <ShardServiceServer<services::Api> as NamedService>::NAME,
        <PresenceServiceServer<services::Api> as NamedService>::NAME,
        <HeartbeatServiceServer<HeartbeatStreams> as NamedService>::NAME,
        <ServingServiceServer<services::Api> as NamedService>::NAME,
        <JoinServiceServer<services::Api> as NamedService>::NAME,
        <RebalanceServiceServer<services::Api> as NamedService>::NAME,
        <ReplicationServiceServer<services::Api> as NamedService>::NAME,
        <ConfigServiceServer<services::Api> as NamedService>::NAME,
        <NodeServiceServer<services::Api> as NamedService>::NAME,
        <BackupServiceServer<services::Api> as NamedService>::NAME,
        <AuthServiceServer<services::Api> as NamedService>::NAME,
        v1::watch_service_server::SERVICE_NAME,
    ]
}

/// Returns true if a request is gRPC, which HTTP/1.1 cannot carry.
pub(crate) fn is_grpc(head: &http::request::Parts) -> bool {
    let content_type = head.headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    matches!(head.version, http::Version::HTTP_2 | http::Version::HTTP_3)
        && content_type.is_some_and(|value| {
            value
                .strip_prefix(b"application/grpc")
                .is_some_and(|rest| matches!(rest, b"" | b"+proto") || rest[0] == b';')
        })
}

/// Converts an error to a gRPC response: a status without a body.
pub(crate) fn error_response(error: Error, request_id: &str) -> Response<Body> {
    error.into_status(request_id).into_http()
}

/// Converts errors that tonic generates itself, such as for an undecodable message or an unknown method, to the API's
/// error form.
pub(crate) fn convert_tonic_errors(response: Response<Body>, request_id: &str) -> Response<Body> {
    let headers: &HeaderMap = response.headers();
    if headers.contains_key(CODE) || !headers.contains_key(Status::GRPC_STATUS) {
        return response;
    }
    match Status::from_header_map(headers) {
        Some(status) if status.code() != tonic::Code::Ok => error_response(to_api_error(&status), request_id),
        _ => response,
    }
}

fn to_api_error(status: &Status) -> Error {
    let error = Error::from_status(status);
    if !error.problem().hint.is_empty() || !error.problem().limit.is_empty() {
        return error;
    }
    let text = status.message();
    match status.code() {
        tonic::Code::OutOfRange if text.contains("message length too large") => Error::new(Code::TooLarge, text),
        tonic::Code::Internal if text.contains("decode") => Error::new(Code::InvalidArgument, text)
            .hint("cannot decode the message: check the version of the contract that the client was built from"),
        tonic::Code::Internal if text.contains("Missing request message") => no_message_error(),
        tonic::Code::Unimplemented if text.is_empty() => unimplemented(),
        _ => error,
    }
}

/// Returns the error for a request with no message, or with more than one.
pub(crate) fn no_message_error() -> Error {
    Error::new(Code::InvalidArgument, "the request must contain exactly one message")
}

/// Returns the error for an unknown RPC.
pub(crate) fn unimplemented() -> Error {
    Error::new(Code::Unimplemented, "there is no such RPC here")
        .hint("server reflection lists all RPCs; the client may be newer than this node")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_service_of_the_contract_is_served() {
        for method in proto::methods::all() {
            assert!(ServiceId::of(&method.path).is_some(), "{}", method.path);
            let service = method.path.split('/').nth(1).unwrap();
            assert!(service_names().contains(&service), "{service}");
        }
    }

    #[test]
    fn tonic_errors_are_converted_to_api_errors() {
        for (status, code) in [
            (
                Status::out_of_range("Error, decoded message length too large: found 9"),
                Code::TooLarge,
            ),
            (
                Status::internal("failed to decode Protobuf message: x"),
                Code::InvalidArgument,
            ),
            (Status::new(tonic::Code::Unimplemented, ""), Code::Unimplemented),
            (Status::internal("Missing request message."), Code::InvalidArgument),
        ] {
            let normal = convert_tonic_errors(status.into_http(), "r");
            assert_eq!(normal.headers()[CODE], code.as_str());
            let back = Error::from_status(&Status::from_header_map(normal.headers()).unwrap());
            assert_eq!(back.problem().request_id, "r");
        }
    }
}
