//! The RPCs of the contract, as types: one marker per method, and one typed call on [`Client`](crate::Client) for each.

use bytes::Bytes;
use proto::{codec::Wire, v1};

/// One RPC of the contract.
pub trait Method: 'static {
    /// The request message.
    type Request: Wire + Clone;
    /// The response message.
    type Response: Wire;
    /// `/package.Service/Method`
    const PATH: &'static str;
    /// True if the call changes replicated state, so that only the leader serves it. Without a [`key`](Self::key), it
    /// is not retried once it may have been applied.
    const MUTATION: bool;
    /// True if only the leader serves the call, so that it is sent there first.
    const LEADER: bool = Self::MUTATION;
    /// Returns the request's idempotency key field, if the message has one.
    fn key(request: &mut Self::Request) -> Option<&mut String>;
    /// Returns true if the request is a dry run.
    fn is_dry_run(request: &Self::Request) -> bool;
    /// Returns the cluster that has to serve the request, if the request names one.
    fn cluster(_request: &Self::Request) -> Option<&str> {
        None
    }
}

/// The properties of a method, without its message types.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rpc {
    /// [`Method::PATH`]
    pub(crate) path: &'static str,
    /// [`Method::MUTATION`]
    pub(crate) mutation: bool,
    /// [`Method::LEADER`]
    pub(crate) needs_leader: bool,
    /// True if the request asks for the routing table even if its version is known.
    pub(crate) is_probe: bool,
    /// True if a follower shall forward the request to its leader, instead of redirecting it.
    pub(crate) is_forwarded: bool,
}

impl Rpc {
    pub(crate) fn of<M: Method>() -> Self {
        Self {
            path: M::PATH,
            mutation: M::MUTATION,
            needs_leader: M::LEADER,
            is_probe: false,
            is_forwarded: false,
        }
    }
}

/// A type-erased request, which can be given another idempotency key and encoded again.
pub(crate) trait ErasedRequest: Send + Sync {
    /// [`Method::key`]
    fn key(&mut self) -> Option<&mut String>;
    /// [`Method::cluster`]
    fn cluster(&self) -> Option<&str>;
    /// Encodes the request.
    fn to_wire(&self) -> Bytes;
}

/// The request of a method.
pub(crate) struct TypedRequest<M: Method>(pub(crate) M::Request);

impl<M: Method> ErasedRequest for TypedRequest<M> {
    fn key(&mut self) -> Option<&mut String> {
        M::key(&mut self.0)
    }

    fn cluster(&self) -> Option<&str> {
        M::cluster(&self.0)
    }

    fn to_wire(&self) -> Bytes {
        self.0.to_wire()
    }
}

/// The fields that every mutation of a record has.
pub trait Mutation: Default {
    /// Sets the reason, for the audit trail.
    fn set_reason(&mut self, reason: String);
    /// Sets the change ticket, for the audit trail.
    fn set_ticket(&mut self, ticket: String);
    /// Makes the request a dry run, which reports its effects and changes nothing.
    fn set_dry_run(&mut self, dry_run: bool);
    /// Applies the request only if the record has this ETag.
    fn set_if_match(&mut self, etag: String);
    /// Applies the request only if the mesh is at this revision.
    fn set_if_revision(&mut self, revision: u64);
    /// Makes a retry safe.
    fn set_idempotency_key(&mut self, key: String);
}

macro_rules! methods {
    ($($(#[$doc:meta])* $kind:ident $call:ident = $marker:ident($service:literal, $name:literal): $request:ident -> $response:ident $(, in $cluster:ident)?;)*) => {
        $(
            $(#[$doc])*
            #[derive(Debug, Clone, Copy)]
            pub struct $marker;

            impl Method for $marker {
                type Request = v1::$request;
                type Response = v1::$response;
                const PATH: &'static str = concat!("/meshkit.v1.", $service, "/", $name);
                const MUTATION: bool = methods!(@mutation $kind);
                const LEADER: bool = methods!(@leader $kind);
                fn key(request: &mut Self::Request) -> Option<&mut String> {
                    methods!(@key $kind request)
                }
                fn is_dry_run(request: &Self::Request) -> bool {
                    methods!(@dry $kind request)
                }
                $(fn cluster(request: &Self::Request) -> Option<&str> {
                    $cluster(request)
                })?
            }

            methods!(@impl $kind $request);
        )*

        /// Gives the client one typed call per method. The client invokes it, so that this module does not import it.
        macro_rules! typed_calls {
            ($client:ty) => {
                impl $client {
                    $(
                        $(#[$doc])*
                        pub async fn $call(&self, request: proto::v1::$request) -> Result<Answer<proto::v1::$response>> {
                            self.call::<$crate::methods::$marker>(request, CallOptions::default()).await
                        }
                    )*
                }
            };
        }
        pub(crate) use typed_calls;

        #[cfg(test)]
        pub(crate) const ALL: &[(&str, bool)] = &[$(($marker::PATH, $marker::MUTATION)),*];
    };
    (@mutation read) => { false };
    (@mutation leader) => { false };
    (@mutation record) => { true };
    (@mutation admin) => { true };
    (@leader read) => { false };
    (@leader $kind:ident) => { true };
    (@key record $request:ident) => { Some(&mut $request.idempotency_key) };
    (@key $kind:ident $request:ident) => { { let _ = $request; None } };
    (@dry record $request:ident) => { $request.dry_run };
    (@dry $kind:ident $request:ident) => { { let _ = $request; false } };
    (@impl record $request:ident) => {
        impl Mutation for v1::$request {
            fn set_reason(&mut self, reason: String) {
                self.reason = reason;
            }
            fn set_ticket(&mut self, ticket: String) {
                self.ticket = ticket;
            }
            fn set_dry_run(&mut self, dry_run: bool) {
                self.dry_run = dry_run;
            }
            fn set_if_match(&mut self, etag: String) {
                self.if_match = etag;
            }
            fn set_if_revision(&mut self, revision: u64) {
                self.if_revision = revision;
            }
            fn set_idempotency_key(&mut self, key: String) {
                self.idempotency_key = key;
            }
        }
    };
    (@impl $kind:ident $request:ident) => {};
}

methods! {
    /// Lists peers in order of id, all pages at one revision.
    read list_peers = ListPeers("PeerService", "ListPeers"): ListPeersRequest -> ListPeersResponse;
    /// Returns one peer.
    read get_peer = GetPeer("PeerService", "GetPeer"): GetPeerRequest -> Peer;
    /// Adds a peer. Fails with `already_exists` if the id is taken.
    record register_peer = RegisterPeer("PeerService", "RegisterPeer"): RegisterPeerRequest -> Peer;
    /// Changes a peer's attributes. Omitted fields stay unchanged.
    record patch_peer = PatchPeer("PeerService", "PatchPeer"): PatchPeerRequest -> Peer;
    /// Removes a peer that holds nothing. Returns its last state.
    record deregister_peer = DeregisterPeer("PeerService", "DeregisterPeer"): DeregisterPeerRequest -> Peer;
    /// Registers a peer of a service and returns its secret. [`Peer::join`](crate::Peer::join) also runs the peer.
    record join_peer = JoinPeer("JoinService", "JoinPeer"): JoinPeerRequest -> JoinPeerResponse;
    /// Frees the name of a joined peer that has stopped all its shards. Needs the peer's secret.
    record leave_peer = LeavePeer("JoinService", "LeavePeer"): LeavePeerRequest -> Peer;
    /// Reports that a process was killed before it had saved its changes. Needs the peer's secret.
    record report_unsaved = ReportUnsaved("JoinService", "ReportUnsaved"): ReportUnsavedRequest -> Peer;
    /// Stops new work from reaching the peer.
    record cordon_peer = CordonPeer("PeerService", "CordonPeer"): CordonPeerRequest -> Peer;
    /// Lets new work reach the peer again.
    record uncordon_peer = UncordonPeer("PeerService", "UncordonPeer"): UncordonPeerRequest -> Peer;
    /// Starts moving all work off the peer. The response's `operation` names the operation to follow.
    record drain_peer = DrainPeer("PeerService", "DrainPeer"): DrainPeerRequest -> Peer;
    /// Drains all peers that a selector selects, a few at a time, as one operation.
    record drain_peers = DrainPeers("PeerService", "DrainPeers"): DrainPeersRequest -> Operation;
    /// Unwinds a running drain, or returns a drained peer to the status that it had before.
    record undrain_peer = UndrainPeer("PeerService", "UndrainPeer"): UndrainPeerRequest -> Peer;
    /// Lists operations, newest first, all pages at one revision.
    read list_operations = ListOperations("OperationService", "ListOperations"): ListOperationsRequest -> ListOperationsResponse;
    /// Returns one operation. For a long poll, use [`Client::wait_operation`](crate::Client::wait_operation).
    read get_operation = GetOperation("OperationService", "GetOperation"): GetOperationRequest -> Operation;
    /// Cancels a running operation and undoes its changes.
    record cancel_operation = CancelOperation("OperationService", "CancelOperation"): CancelOperationRequest -> Operation;
    /// Lists requests for approval, newest first, all pages at one revision.
    read list_approvals = ListApprovals("ApprovalService", "ListApprovals"): ListApprovalsRequest -> ListApprovalsResponse;
    /// Returns one approval request, with its effects.
    read get_approval = GetApproval("ApprovalService", "GetApproval"): GetApprovalRequest -> Approval;
    /// Approves another person's request. The last required approval applies it.
    record approve_approval = ApproveApproval("ApprovalService", "ApproveApproval"): ApproveApprovalRequest -> Approval;
    /// Rejects a request, or withdraws the caller's own.
    record reject_approval = RejectApproval("ApprovalService", "RejectApproval"): RejectApprovalRequest -> Approval;
    /// Lists the audit trail in order of revision, or newest first.
    read list_audit_records = ListAuditRecords("AuditService", "ListAuditRecords"): ListAuditRecordsRequest -> ListAuditRecordsResponse;
    /// Lists the audit trail's signed checkpoints in order of revision.
    read list_audit_checkpoints = ListAuditCheckpoints("AuditService", "ListAuditCheckpoints"): ListAuditCheckpointsRequest -> ListAuditCheckpointsResponse;
    /// Returns the cluster's status as the contacted node sees it. Works without a quorum.
    read get_status = GetStatus("ClusterService", "GetStatus"): GetStatusRequest -> Status;
    /// Lists the cluster's nodes and the removed ids.
    read list_members = ListMembers("ClusterService", "ListMembers"): ListMembersRequest -> ListMembersResponse;
    /// Removes a node permanently.
    admin remove_member = RemoveMember("ClusterService", "RemoveMember"): RemoveMemberRequest -> ListMembersResponse;
    /// Transfers leadership to a voter that has caught up.
    admin transfer_leadership = TransferLeadership("ClusterService", "TransferLeadership"): TransferLeadershipRequest -> Status;
    /// Invites one new node to join within a time limit.
    admin invite_member = InviteMember("ClusterService", "InviteMember"): InviteMemberRequest -> Invitation;
    /// Adds a learner: a node that receives the log and does not vote.
    admin add_member = AddMember("ClusterService", "AddMember"): AddMemberRequest -> ListMembersResponse;
    /// Promotes a learner that has caught up to voter.
    admin promote_member = PromoteMember("ClusterService", "PromoteMember"): PromoteMemberRequest -> ListMembersResponse;
    /// Lists the active alarms.
    read list_alarms = ListAlarms("ClusterService", "ListAlarms"): ListAlarmsRequest -> ListAlarmsResponse;
    /// Clears an alarm.
    admin disarm_alarm = DisarmAlarm("ClusterService", "DisarmAlarm"): DisarmAlarmRequest -> ListAlarmsResponse;
    /// Returns the range of retained history.
    read get_history = GetHistory("ClusterService", "GetHistory"): GetHistoryRequest -> History;
    /// Deletes history and audit before a revision.
    record compact_history = CompactHistory("ClusterService", "CompactHistory"): CompactHistoryRequest -> Compaction;
    /// Deletes the history that the caller has archived, once it is as old as `retention.history_archived`.
    record compact_archived_history = CompactArchivedHistory("ClusterService", "CompactArchivedHistory"): CompactArchivedHistoryRequest -> Compaction;
    /// Returns the current feature level and the level that each node supports.
    read get_upgrade = GetUpgrade("ClusterService", "GetUpgrade"): GetUpgradeRequest -> Upgrade;
    /// Raises the feature level to one that every node supports.
    record finalize_upgrade = FinalizeUpgrade("ClusterService", "FinalizeUpgrade"): FinalizeUpgradeRequest -> FeatureLevel;
    /// Lists cluster descriptors in order of id, all pages at one revision.
    read list_clusters = ListClusters("ClusterDescriptorService", "ListClusters"): ListClustersRequest -> ListClustersResponse;
    /// Returns one cluster's descriptor.
    read get_cluster = GetCluster("ClusterDescriptorService", "GetCluster"): GetClusterRequest -> Cluster;
    /// Creates or replaces a cluster's descriptor.
    record apply_cluster = ApplyCluster("ClusterDescriptorService", "ApplyCluster"): ApplyClusterRequest -> Cluster;
    /// Begins a planned failover, whose operation the response names. With `emergency` the cluster takes over at once.
    record promote_cluster = PromoteCluster("ClusterDescriptorService", "PromoteCluster"): PromoteClusterRequest -> Cluster, in cluster_taking_over;
    /// Makes the active cluster a passive one.
    record demote_cluster = DemoteCluster("ClusterDescriptorService", "DemoteCluster"): DemoteClusterRequest -> Cluster;
    /// Begins a planned failover to the cluster that was active before.
    record failback_cluster = FailbackCluster("ClusterDescriptorService", "FailbackCluster"): FailbackClusterRequest -> Cluster;
    /// Returns the roles and lag of all clusters. Any node responds, also without a quorum.
    read get_replication = GetReplication("ReplicationService", "GetReplication"): GetReplicationRequest -> ReplicationStatus;
    /// Lists the revisions that emergency failovers cut off.
    read list_tail = ListTail("ReplicationService", "ListTail"): ListTailRequest -> ListTailResponse;
    /// Redoes the writes of a tail that are safe to redo, and reports the others.
    record import_tail = ImportTail("ReplicationService", "ImportTail"): ImportTailRequest -> ImportTailResponse;
    /// Replaces the state of a cluster that is not active with a new copy of the active one's.
    record reseed = Reseed("ReplicationService", "Reseed"): ReseedRequest -> ReplicationStatus, in cluster_to_reseed;
    /// Lists a cluster's own trail, oldest first.
    /// Choose the cluster with [`Client::in_cluster`](crate::Client::in_cluster).
    read list_cluster_trail = ListClusterTrail("ReplicationService", "ListClusterTrail"): ListClusterTrailRequest -> ListClusterTrailResponse;
    /// Returns the hand-over that a cluster has committed.
    /// Choose the cluster with [`Client::in_cluster`](crate::Client::in_cluster).
    read get_hand_over = GetHandOver("ReplicationService", "GetHandOver"): GetHandOverRequest -> HandOver;
    /// Applies a hand-over on the cluster that takes over.
    /// Choose the cluster with [`Client::in_cluster`](crate::Client::in_cluster).
    record deliver_hand_over = DeliverHandOver("ReplicationService", "DeliverHandOver"): DeliverHandOverRequest -> ReplicationStatus;
    /// Lists namespaces in order of id, all pages at one revision.
    read list_namespaces = ListNamespaces("NamespaceService", "ListNamespaces"): ListNamespacesRequest -> ListNamespacesResponse;
    /// Returns one namespace.
    read get_namespace = GetNamespace("NamespaceService", "GetNamespace"): GetNamespaceRequest -> Namespace;
    /// Returns the secret key with which a namespace's peers prove that a forwarded request is theirs.
    leader get_forwarding_key = GetForwardingKey("NamespaceService", "GetForwardingKey"): GetForwardingKeyRequest -> ForwardingKey;
    /// Creates a namespace. The operation that the response names creates its shards.
    record create_namespace = CreateNamespace("NamespaceService", "CreateNamespace"): CreateNamespaceRequest -> Namespace;
    /// Changes a namespace's placement strategy and number of replicas.
    record reshape_namespace = ReshapeNamespace("NamespaceService", "ReshapeNamespace"): ReshapeNamespaceRequest -> Namespace;
    /// Replaces a namespace's move policy.
    record set_namespace_policy = SetNamespacePolicy("NamespaceService", "SetNamespacePolicy"): SetNamespacePolicyRequest -> Namespace;
    /// Binds a namespace to the store of its keys' data, unless it is bound already. Returns the store that is bound.
    record bind_store = BindStore("NamespaceService", "BindStore"): BindStoreRequest -> StoreBinding;
    /// Lets a namespace forget its store, so that another one can be bound.
    record forget_store = ForgetStore("NamespaceService", "ForgetStore"): ForgetStoreRequest -> Namespace;
    /// Starts an operation that deletes a namespace.
    record delete_namespace = DeleteNamespace("NamespaceService", "DeleteNamespace"): DeleteNamespaceRequest -> Namespace;
    /// Lists shards in order of namespace and number, all pages at one revision.
    read list_shards = ListShards("ShardService", "ListShards"): ListShardsRequest -> ListShardsResponse;
    /// Returns one shard, now or at an earlier revision.
    read get_shard = GetShard("ShardService", "GetShard"): GetShardRequest -> Shard;
    /// Returns the shard of a key. For frequent lookups, use a [`ShardMap`](crate::ShardMap).
    read locate_shard = LocateShard("ShardService", "LocateShard"): LocateShardRequest -> Shard;
    /// Lists a shard's history, newest first.
    read list_shard_history = ListShardHistory("ShardService", "ListShardHistory"): ListShardHistoryRequest -> ListShardHistoryResponse;
    /// Returns the shards that differ between two revisions.
    read diff_shards = DiffShards("ShardService", "DiffShards"): DiffShardsRequest -> DiffShardsResponse;
    /// Returns the moves that a change would cause, without making it.
    read simulate_shards = SimulateShards("ShardService", "SimulateShards"): SimulateShardsRequest -> SimulateShardsResponse;
    /// Begins to move a shard to another owner.
    record move_shard = MoveShard("ShardService", "MoveShard"): MoveShardRequest -> Shard;
    /// Cancels a move that has not switched owners yet.
    record cancel_move = CancelMove("ShardService", "CancelMove"): CancelMoveRequest -> Shard;
    /// Reports that a peer has completed its step of a move.
    record acknowledge_move = AcknowledgeMove("ShardService", "AcknowledgeMove"): AcknowledgeMoveRequest -> Shard;
    /// Keeps a shard on its current owner, which still serves it.
    record pause_shard = PauseShard("ShardService", "PauseShard"): PauseShardRequest -> Shard;
    /// Allows a paused shard to move again.
    record resume_shard = ResumeShard("ShardService", "ResumeShard"): ResumeShardRequest -> Shard;
    /// Stops a shard from being served.
    record disable_shard = DisableShard("ShardService", "DisableShard"): DisableShardRequest -> Shard;
    /// Lets the owner serve a disabled shard again, under a new token.
    record enable_shard = EnableShard("ShardService", "EnableShard"): EnableShardRequest -> Shard;
    /// Replaces a shard of an elastic namespace by several, on the same owner.
    record split_shard = SplitShard("ShardService", "SplitShard"): SplitShardRequest -> ResizeShardsResponse;
    /// Replaces two adjacent shards of an elastic namespace by one. They must have the same owner.
    record merge_shards = MergeShards("ShardService", "MergeShards"): MergeShardsRequest -> ResizeShardsResponse;
    /// Reports that a peer is alive, and returns its lease. A [`Peer`](crate::peer::Peer) does this automatically.
    leader heartbeat = Heartbeat("PresenceService", "Heartbeat"): HeartbeatRequest -> HeartbeatResponse;
    /// Adds the requests that have failed at a proxy to its service's figures. A repeated call counts them twice.
    leader report_requests = ReportRequests("PresenceService", "ReportRequests"): ReportRequestsRequest -> ReportRequestsResponse;
    /// Lists the peers' latest heartbeats in order of id.
    read list_presence = ListPresence("PresenceService", "ListPresence"): ListPresenceRequest -> ListPresenceResponse;
    /// Lists the load of shards, as their owners report it to the leader.
    read list_shard_loads = ListShardLoads("PresenceService", "ListShardLoads"): ListShardLoadsRequest -> ListShardLoadsResponse;
    /// Returns the load over a namespace's key hashes during the last hour.
    read get_shard_heat = GetShardHeat("PresenceService", "GetShardHeat"): GetShardHeatRequest -> GetShardHeatResponse;
    /// Lists the services, each with the share of its keys that is served.
    read list_services = ListServices("ServingService", "ListServices"): ListServicesRequest -> ListServicesResponse;
    /// Returns one service.
    read get_service = GetService("ServingService", "GetService"): GetServiceRequest -> Service;
    /// Returns a key's owners and outages during a period.
    read explain_key = ExplainKey("ServingService", "ExplainKey"): ExplainKeyRequest -> KeyTimeline;
    /// Returns a namespace's agents, each with a permit to list its keys.
    leader list_key_agents = ListKeyAgents("ServingService", "ListKeyAgents"): ListKeyAgentsRequest -> ListKeyAgentsResponse;
    /// Audits the restart of a key's process, and returns the permit that the key's owner needs for it.
    record restart_key = RestartKey("ServingService", "RestartKey"): RestartKeyRequest -> KeyAgent;
    /// Audits the stop of a key's process, and returns the permit that the key's owner needs for it.
    record stop_key = StopKey("ServingService", "StopKey"): StopKeyRequest -> KeyAgent;
    /// Lists plans, newest first, without their moves.
    read list_rebalance_plans = ListRebalancePlans("RebalanceService", "ListRebalancePlans"): ListRebalancePlansRequest -> ListRebalancePlansResponse;
    /// Returns a plan with its moves.
    read get_rebalance_plan = GetRebalancePlan("RebalanceService", "GetRebalancePlan"): GetRebalancePlanRequest -> RebalancePlan;
    /// Makes a plan from the latest load reports. Nothing moves until it is approved.
    record create_rebalance_plan = CreateRebalancePlan("RebalanceService", "CreateRebalancePlan"): CreateRebalancePlanRequest -> RebalancePlan;
    /// Approves a pending plan. The last approval that it needs starts it.
    record approve_rebalance_plan = ApproveRebalancePlan("RebalanceService", "ApproveRebalancePlan"): ApproveRebalancePlanRequest -> RebalancePlan;
    /// Rejects a pending plan.
    record reject_rebalance_plan = RejectRebalancePlan("RebalanceService", "RejectRebalancePlan"): RejectRebalancePlanRequest -> RebalancePlan;
    /// Ends a pending or executing plan. Moves that have begun finish.
    record cancel_rebalance_plan = CancelRebalancePlan("RebalanceService", "CancelRebalancePlan"): CancelRebalancePlanRequest -> RebalancePlan;
    /// Keeps an executing plan from beginning more moves.
    record pause_rebalance_plan = PauseRebalancePlan("RebalanceService", "PauseRebalancePlan"): PauseRebalancePlanRequest -> RebalancePlan;
    /// Resumes a paused plan.
    record resume_rebalance_plan = ResumeRebalancePlan("RebalanceService", "ResumeRebalancePlan"): ResumeRebalancePlanRequest -> RebalancePlan;
    /// Returns a new, pending plan that moves back the shards that have not moved on since.
    record rollback_rebalance_plan = RollbackRebalancePlan("RebalanceService", "RollbackRebalancePlan"): RollbackRebalancePlanRequest -> RebalancePlan;
    /// Returns the controller's state, and the peers outside their band.
    read get_rebalancer = GetRebalancer("RebalanceService", "GetRebalancer"): GetRebalancerRequest -> Rebalancer;
    /// Explains why shards move or stay, for the mesh or for one peer.
    read explain_rebalancer = ExplainRebalancer("RebalanceService", "ExplainRebalancer"): ExplainRebalancerRequest -> RebalancerExplanation;
    /// Returns all settings.
    read get_config = GetConfig("ConfigService", "GetConfig"): GetConfigRequest -> Config;
    /// Changes settings. Those that are not named stay unchanged.
    record patch_config = PatchConfig("ConfigService", "PatchConfig"): PatchConfigRequest -> Config;
    /// Lists versions of the settings, newest first.
    read list_config_versions = ListConfigVersions("ConfigService", "ListConfigVersions"): ListConfigVersionsRequest -> ListConfigVersionsResponse;
    /// Restores the settings of an earlier revision.
    record rollback_config = RollbackConfig("ConfigService", "RollbackConfig"): RollbackConfigRequest -> Config;
    /// Returns the diagnostics of the contacted node.
    read get_node_report = GetNodeReport("NodeService", "GetNodeReport"): GetNodeReportRequest -> NodeReport;
    /// Changes the log level of the contacted node temporarily.
    read set_log_level = SetLogLevel("NodeService", "SetLogLevel"): SetLogLevelRequest -> LogLevel;
    /// Checks if the caller may perform an action.
    read can_i = CanI("AuthService", "CanI"): CanIRequest -> CanIResponse;
    /// Lists all actions, and whether the caller may perform each.
    read list_actions = ListActions("AuthService", "ListActions"): ListActionsRequest -> ListActionsResponse;
    /// Exchanges the token for a browser session. The cookie is in the response's metadata.
    read begin_session = BeginSession("AuthService", "BeginSession"): BeginSessionRequest -> Session;
    /// Returns the session that the request's cookie names.
    read get_session = GetSession("AuthService", "GetSession"): GetSessionRequest -> Session;
    /// Ends the session that the request's cookie names.
    read end_session = EndSession("AuthService", "EndSession"): EndSessionRequest -> EndSessionsResponse;
    /// Ends all sessions of a principal.
    read revoke_sessions = RevokeSessions("AuthService", "RevokeSessions"): RevokeSessionsRequest -> EndSessionsResponse;
    /// Revokes a subject's tokens and client certificates that were issued before a time, and ends its sessions.
    record revoke_credentials = RevokeCredentials("AuthService", "RevokeCredentials"): RevokeCredentialsRequest -> Revocation;
    /// Lists all revocations.
    read list_revocations = ListRevocations("AuthService", "ListRevocations"): ListRevocationsRequest -> ListRevocationsResponse;
    /// Removes a revocation.
    record lift_revocation = LiftRevocation("AuthService", "LiftRevocation"): LiftRevocationRequest -> Revocation;
}

fn cluster_taking_over(request: &v1::PromoteClusterRequest) -> Option<&str> {
    request.emergency.then_some(&request.id)
}

fn cluster_to_reseed(request: &v1::ReseedRequest) -> Option<&str> {
    Some(&request.id)
}

/// Streams a backup of the whole mesh: see [`Client::save_backup`](crate::Client::save_backup).
#[derive(Debug, Clone, Copy)]
pub struct SaveBackup;

impl Method for SaveBackup {
    type Request = v1::SaveBackupRequest;
    type Response = v1::BackupChunk;
    const PATH: &'static str = "/meshkit.v1.BackupService/SaveBackup";
    const MUTATION: bool = false;
    fn key(_: &mut Self::Request) -> Option<&mut String> {
        None
    }
    fn is_dry_run(_: &Self::Request) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::{Method as _, SaveBackup};

    /// Every method of the contract has a call, and mutations are marked as the contract marks them.
    #[test]
    fn the_calls_are_those_of_the_contract() {
        let mut contract: Vec<(&str, bool)> = proto::methods::all()
            .iter()
            .map(|method| (method.path.as_str(), method.mutation))
            .collect();
        let mut calls = super::ALL.to_vec();
        calls.push((SaveBackup::PATH, SaveBackup::MUTATION));
        calls.extend_from_slice(crate::watch::ALL);
        contract.sort_unstable();
        calls.sort_unstable();
        assert_eq!(calls, contract);
    }
}
