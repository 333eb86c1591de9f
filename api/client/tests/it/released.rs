//! A program that uses all that the manual of release 0.5.0 shows of the Rust SDK. The test is that it compiles.
//!
//! Change it only to pin a later release. `tests/e2e/release/layer.rs` has the tower layer.
//!
//! As the manual asks, it builds messages and options with `..Default::default()`, and matches enums with a wildcard.
#![allow(
    dead_code,
    unreachable_patterns,
    unused_variables,
    clippy::needless_update,
    reason = "it only has to compile, with later releases too"
)]

use std::{collections::BTreeMap, fs::File, path::PathBuf, sync::Arc, time::Duration};

use api_client::{
    Answer, Builder, Client, Context, Error, Peer, Result, Route, Router, ShardMap, TokenSource, Transport, audit,
    backup,
    context::Environment,
    peer::{
        Claim, Drain, DrainGuard, Duty, Hold, Join, Listener, Member, Owner, ReadClaim, Report, Resizing, Serving,
        Shard, ShardKey, StopReason, Why, Work,
    },
    shards::{self, HashRange, Located, Standing, Token},
    tail,
    watch::{self, Event, Part},
};
use futures::future::BoxFuture;
use proto::v1;
use secrecy::SecretString;
use tokio::time::Instant;

type Outcome = std::result::Result<(), String>;

fn is<T>(_: T) {}

fn is_shared<T: Clone + Send + Sync + 'static>(_: &T) {}

macro_rules! calls {
    ($client:ident: $($call:ident: $request:ident -> $response:ident;)*) => {
        $(is::<v1::$response>($client.$call(v1::$request::default()).await?.message);)*
    };
}

async fn whole_api(client: &Client) -> Result<()> {
    calls! { client:
        list_peers: ListPeersRequest -> ListPeersResponse;
        get_peer: GetPeerRequest -> Peer;
        register_peer: RegisterPeerRequest -> Peer;
        patch_peer: PatchPeerRequest -> Peer;
        deregister_peer: DeregisterPeerRequest -> Peer;
        join_peer: JoinPeerRequest -> JoinPeerResponse;
        leave_peer: LeavePeerRequest -> Peer;
        report_unsaved: ReportUnsavedRequest -> Peer;
        cordon_peer: CordonPeerRequest -> Peer;
        uncordon_peer: UncordonPeerRequest -> Peer;
        drain_peer: DrainPeerRequest -> Peer;
        drain_peers: DrainPeersRequest -> Operation;
        undrain_peer: UndrainPeerRequest -> Peer;
        list_operations: ListOperationsRequest -> ListOperationsResponse;
        get_operation: GetOperationRequest -> Operation;
        cancel_operation: CancelOperationRequest -> Operation;
        list_approvals: ListApprovalsRequest -> ListApprovalsResponse;
        get_approval: GetApprovalRequest -> Approval;
        approve_approval: ApproveApprovalRequest -> Approval;
        reject_approval: RejectApprovalRequest -> Approval;
        list_audit_records: ListAuditRecordsRequest -> ListAuditRecordsResponse;
        list_audit_checkpoints: ListAuditCheckpointsRequest -> ListAuditCheckpointsResponse;
        get_status: GetStatusRequest -> Status;
        list_members: ListMembersRequest -> ListMembersResponse;
        remove_member: RemoveMemberRequest -> ListMembersResponse;
        transfer_leadership: TransferLeadershipRequest -> Status;
        invite_member: InviteMemberRequest -> Invitation;
        add_member: AddMemberRequest -> ListMembersResponse;
        promote_member: PromoteMemberRequest -> ListMembersResponse;
        list_alarms: ListAlarmsRequest -> ListAlarmsResponse;
        disarm_alarm: DisarmAlarmRequest -> ListAlarmsResponse;
        get_history: GetHistoryRequest -> History;
        compact_history: CompactHistoryRequest -> Compaction;
        get_upgrade: GetUpgradeRequest -> Upgrade;
        finalize_upgrade: FinalizeUpgradeRequest -> FeatureLevel;
        list_clusters: ListClustersRequest -> ListClustersResponse;
        get_cluster: GetClusterRequest -> Cluster;
        apply_cluster: ApplyClusterRequest -> Cluster;
        promote_cluster: PromoteClusterRequest -> Cluster;
        reseed: ReseedRequest -> ReplicationStatus;
        demote_cluster: DemoteClusterRequest -> Cluster;
        failback_cluster: FailbackClusterRequest -> Cluster;
        get_replication: GetReplicationRequest -> ReplicationStatus;
        list_tail: ListTailRequest -> ListTailResponse;
        import_tail: ImportTailRequest -> ImportTailResponse;
        list_cluster_trail: ListClusterTrailRequest -> ListClusterTrailResponse;
        get_hand_over: GetHandOverRequest -> HandOver;
        deliver_hand_over: DeliverHandOverRequest -> ReplicationStatus;
        list_namespaces: ListNamespacesRequest -> ListNamespacesResponse;
        get_namespace: GetNamespaceRequest -> Namespace;
        get_forwarding_key: GetForwardingKeyRequest -> ForwardingKey;
        create_namespace: CreateNamespaceRequest -> Namespace;
        reshape_namespace: ReshapeNamespaceRequest -> Namespace;
        set_namespace_policy: SetNamespacePolicyRequest -> Namespace;
        delete_namespace: DeleteNamespaceRequest -> Namespace;
        list_shards: ListShardsRequest -> ListShardsResponse;
        get_shard: GetShardRequest -> Shard;
        locate_shard: LocateShardRequest -> Shard;
        list_shard_history: ListShardHistoryRequest -> ListShardHistoryResponse;
        diff_shards: DiffShardsRequest -> DiffShardsResponse;
        simulate_shards: SimulateShardsRequest -> SimulateShardsResponse;
        move_shard: MoveShardRequest -> Shard;
        cancel_move: CancelMoveRequest -> Shard;
        acknowledge_move: AcknowledgeMoveRequest -> Shard;
        pause_shard: PauseShardRequest -> Shard;
        resume_shard: ResumeShardRequest -> Shard;
        disable_shard: DisableShardRequest -> Shard;
        enable_shard: EnableShardRequest -> Shard;
        split_shard: SplitShardRequest -> ResizeShardsResponse;
        merge_shards: MergeShardsRequest -> ResizeShardsResponse;
        heartbeat: HeartbeatRequest -> HeartbeatResponse;
        report_requests: ReportRequestsRequest -> ReportRequestsResponse;
        list_presence: ListPresenceRequest -> ListPresenceResponse;
        list_shard_loads: ListShardLoadsRequest -> ListShardLoadsResponse;
        get_shard_heat: GetShardHeatRequest -> GetShardHeatResponse;
        list_services: ListServicesRequest -> ListServicesResponse;
        get_service: GetServiceRequest -> Service;
        explain_key: ExplainKeyRequest -> KeyTimeline;
        list_rebalance_plans: ListRebalancePlansRequest -> ListRebalancePlansResponse;
        get_rebalance_plan: GetRebalancePlanRequest -> RebalancePlan;
        create_rebalance_plan: CreateRebalancePlanRequest -> RebalancePlan;
        approve_rebalance_plan: ApproveRebalancePlanRequest -> RebalancePlan;
        reject_rebalance_plan: RejectRebalancePlanRequest -> RebalancePlan;
        cancel_rebalance_plan: CancelRebalancePlanRequest -> RebalancePlan;
        pause_rebalance_plan: PauseRebalancePlanRequest -> RebalancePlan;
        resume_rebalance_plan: ResumeRebalancePlanRequest -> RebalancePlan;
        rollback_rebalance_plan: RollbackRebalancePlanRequest -> RebalancePlan;
        get_rebalancer: GetRebalancerRequest -> Rebalancer;
        explain_rebalancer: ExplainRebalancerRequest -> RebalancerExplanation;
        get_config: GetConfigRequest -> Config;
        patch_config: PatchConfigRequest -> Config;
        list_config_versions: ListConfigVersionsRequest -> ListConfigVersionsResponse;
        rollback_config: RollbackConfigRequest -> Config;
        get_node_report: GetNodeReportRequest -> NodeReport;
        set_log_level: SetLogLevelRequest -> LogLevel;
        can_i: CanIRequest -> CanIResponse;
        list_actions: ListActionsRequest -> ListActionsResponse;
        begin_session: BeginSessionRequest -> Session;
        get_session: GetSessionRequest -> Session;
        end_session: EndSessionRequest -> EndSessionsResponse;
        revoke_sessions: RevokeSessionsRequest -> EndSessionsResponse;
        revoke_credentials: RevokeCredentialsRequest -> Revocation;
        list_revocations: ListRevocationsRequest -> ListRevocationsResponse;
        lift_revocation: LiftRevocationRequest -> Revocation;
    }
    is::<Answer<v1::Operation>>(client.wait_operation("op-1", 1, Duration::ZERO).await?);
    let mut backup = client.save_backup(v1::SaveBackupRequest::default(), None).await?;
    is::<Option<v1::BackupChunk>>(backup.next().await?);
    Ok(())
}

struct Tokens;

impl TokenSource for Tokens {
    fn token(&self) -> BoxFuture<'_, Result<SecretString>> {
        Box::pin(async { Ok("token".into()) })
    }
}

fn clients(error: Error) -> Result<()> {
    let context = Context::load(&Default::default(), &Environment::from_process())?;
    is_shared::<Client>(&Client::new(&context)?);
    let client: Client = Builder::from_context(&context)?
        .transport(Transport::H3)
        .routing_file(None::<PathBuf>)
        .token_source(Arc::new(Tokens))
        .build()?;
    is::<Client>(client.in_cluster("west"));
    is::<(&[String], Vec<String>)>((client.warnings(), client.take_credential_warnings()));

    is::<[&str; 3]>([error.code(), error.detail(), error.hint()]);
    is::<[bool; 2]>([error.retryable(), error.outcome_unknown()]);
    is::<Box<dyn std::error::Error + Send + Sync>>(Box::new(error));
    Ok(())
}

async fn watches(client: &Client) -> Result<()> {
    client.watch::<watch::WatchApprovals>(Default::default());
    client.watch::<watch::WatchAudit>(Default::default());
    client.watch::<watch::WatchClusters>(Default::default());
    client.watch::<watch::WatchConfig>(Default::default());
    client.watch::<watch::WatchMesh>(Default::default());
    client.watch::<watch::WatchNamespaces>(Default::default());
    client.watch::<watch::WatchOperations>(Default::default());
    client.watch::<watch::WatchRebalancePlans>(Default::default());
    client.watch::<watch::WatchRebalancer>(Default::default());
    client.watch::<watch::WatchShards>(Default::default());

    let mut watch = client.watch::<watch::WatchPeers>(v1::WatchPeersRequest::default());
    match watch.next().await? {
        Event::Message { part, message } => match part {
            Part::Begun | Part::Revision => is::<v1::WatchMessage>(message),
            Part::Snapshot { last } => is::<bool>(last),
            _ => {}
        },
        Event::Interrupted { why, .. } => is::<Error>(why),
        _ => {}
    }
    Ok(())
}

async fn offline_checks(client: &Client, kept: &[v1::AuditCheckpoint]) -> Result<()> {
    is::<audit::Report>(audit::verify(client, Some(b"ca"), kept, |_: u64, _: u64| {}).await?);
    let file = || Ok(std::io::Cursor::new(Vec::<u8>::new()));
    is::<audit::Report>(audit::verify_export(file, None, kept, |_: u64, _: u64| {})?);
    is::<backup::Contents>(backup::verify(std::io::empty(), |_: u64| {})?);
    is::<Option<v1::TailEntry>>(tail::from_line(b"{}").ok());
    Ok(())
}

async fn maps(client: &Client) -> std::result::Result<(), Box<dyn std::error::Error>> {
    let options = shards::Options {
        namespace: Some("orders".to_owned()),
        cache: None::<PathBuf>,
        ..shards::Options::default()
    };
    let map: ShardMap = ShardMap::start(client, options).await;
    map.wait(Duration::ZERO).await?;
    let located: Located = map.locate("orders", b"key")?;
    is::<(u32, Option<&str>, Token)>((located.shard(), located.owner(), located.token()));
    is::<Option<u64>>(map.standing().stale_since_ms);
    map.close().await;

    is::<ShardMap>(ShardMap::fixed(1, vec![v1::Shard::default()]));
    is::<(u32, u64)>((shards::shard_of(b"key", 8), shards::key_hash(b"key")));
    Ok(())
}

async fn routers(client: Client, member: &Member) -> Result<()> {
    let router: Router = Router::connect("orders")
        .client(client)
        .cache("orders.map")
        .timeout(Duration::ZERO)
        .await?;
    is_shared(&router);
    router.follow_with(member);
    is::<(Option<String>, Standing)>((router.stuck(), router.standing()));

    let route: Route = router.owner("key")?;
    is_shared(&route);
    is::<(&str, &[String], u32)>((route.peer(), route.endpoints(), route.shard()));
    is::<(Token, bool)>((route.token(), route.believed()));

    let request = |route: Route| async move { Ok::<u32, String>(route.shard()) };
    is::<u32>(router.call("key", request).await?);
    is::<u32>(router.call_read("key", request).await?);
    Ok(())
}

/// Implements only the required methods.
struct Minimal;

impl Duty for Minimal {
    fn prepare(&self, shard: &ShardKey) -> BoxFuture<'static, Outcome> {
        is::<(&Arc<str>, u32, String)>((&shard.namespace, shard.shard, shard.to_string()));
        Box::pin(async { Ok(()) })
    }

    fn abandon(&self, shard: &ShardKey) {}

    fn start(&self, shard: &ShardKey, token: Token) {
        is::<(String, String, bool)>((token.to_string(), token.fence(), token > Token::default()));
    }

    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, ()> {
        is::<String>(format!("{why:?}"));
        Box::pin(async {})
    }
}

impl Listener for Minimal {
    fn start(&self, shard: &Shard, token: Token) -> Outcome {
        is::<(HashRange, String, bool)>((shard.range, shard.range.to_string(), shard.contains("key")));
        Ok(())
    }

    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

impl Drain for Minimal {
    fn before_move(&self, shard: &Shard) -> BoxFuture<'static, std::result::Result<DrainGuard, String>> {
        Box::pin(async { Err(String::new()) })
    }

    fn before_stop(&self, shard: &Shard, reason: StopReason) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn on_hand_over(&self, deadline: Instant) {}

    fn before_leave(&self) -> BoxFuture<'static, DrainGuard> {
        let guard: DrainGuard = Box::new(());
        Box::pin(async { guard })
    }
}

fn optional_methods_of_a_duty(duty: &dyn Duty, shard: &ShardKey, owner: &Owner, token: Token, error: &Error) {
    is::<(&String, &Vec<String>)>((&owner.id, &owner.endpoints));
    is::<BoxFuture<'static, Outcome>>(duty.prepare_from(shard, Some(owner)));
    is::<Outcome>(duty.try_start(shard, token));
    duty.follow(shard, owner);
    duty.unfollow(shard);
    duty.failed(error);
}

fn optional_methods_of_a_listener(listener: &dyn Listener, shard: &Shard, owner: &Owner, token: Token, error: &Error) {
    is::<BoxFuture<'static, Outcome>>(listener.prepare(shard, Some(owner)));
    is::<BoxFuture<'static, Outcome>>(listener.resize(&[(shard.clone(), token)], &[]));
    is([listener.resizing(), Resizing::Restart, Resizing::Call, Resizing::Swap]);
    listener.abandon(shard);
    listener.follow(shard, owner, true);
    listener.unfollow(shard);
    listener.failed(error);
}

async fn joined_peers(client: Client) -> Result<()> {
    let join: Join = Peer::join("orders", "10.0.0.1:8443")
        .client(client)
        .name("a")
        .region("eu")
        .zone("a")
        .label("k", "v")
        .weight(1)
        .duty(Arc::new(Minimal))
        .listener(Arc::new(Minimal))
        .drain(Arc::new(Minimal))
        .only_namespace("orders")
        .request_rules("orders", v1::RequestRules::default())
        .reports(Report::default)
        .timeout(Duration::ZERO)
        .callback_timeout(Duration::ZERO)
        .stop_within(Duration::ZERO)
        .lease(Duration::ZERO)
        .restart_wait(Duration::ZERO)
        .without_exit_proof()
        .run_dir("folder")
        .end_on_failed_start();
    let member: Member = join.await?;
    is_shared(&member);
    is::<(&str, BTreeMap<ShardKey, Token>, Option<File>)>((member.id(), member.shards(), member.exit_proof()));
    member.placeable().await;

    member.report_unsaved("orders", &[HashRange::ALL], "why").await?;
    member.mark_failed();
    member.mark_failed_because("why");
    member.abort().await;
    member.wait().await?;
    member.stop().await
}

async fn claims(member: &Member, mut hold: Hold<Claim>, read: Hold<ReadClaim>) {
    is::<[Option<Claim>; 2]>([member.claim("key"), member.claim_in("orders", b"key")]);
    is::<Option<Hold>>(member.hold("key"));
    is::<Option<Hold>>(member.hold_in("orders", b"key"));
    is::<Option<Hold>>(member.hold_as("peer", "orders", "key"));
    is::<Option<Hold<ReadClaim>>>(member.hold_read("key"));
    is::<(&ShardKey, Token, bool)>((&hold.shard, hold.token, hold.believed));

    member.record(&hold, 1_u64);
    member.record_read(&read, 1_u64);
    let mut work: Work = member.begin(&hold, 1_u64);
    work.answered(false);
    hold.revoked().await;
}

async fn registered_peers(client: Client) {
    let peer: Peer = Peer::new(client, "edge-1", Arc::new(Minimal))
        .stop_within(Duration::ZERO)
        .without_hand_over()
        .reports(|| Report {
            capacity: 1,
            load: 1,
            ..Report::default()
        });
    let serving: Serving = peer.serving();
    is_shared(&serving);
    for hold in serving.tokens().keys().filter_map(|shard| serving.hold(shard)) {
        serving.record(&hold.shard, 1_u64);
        serving.record_claim(&hold, 1_u64);
    }
    peer.run(async {}).await;
}
