//! A program that was written against the SDK of release 0.1.0. It is never run: that it compiles is the test, so nothing
//! in here changes. It covers every public item: signatures, fields, variants, traits that others implement.
//!
//! Messages and options are made with `..Default::default()`, which the SDK's documentation asks for; enums are matched with
//! a wildcard.
#![allow(
    dead_code,
    unused_variables,
    clippy::needless_update,
    reason = "it only has to compile, with later releases too"
)]

use std::{collections::BTreeMap, path::PathBuf, str::FromStr, sync::Arc, time::Duration};

use api_client::{
    Answer, Attempt, BoxStream, Builder, ByteStream, CallOptions, Client, Connect, ConnectError, Consistency, Context,
    Downgrade, Endpoint, Entropy, Error, Meta, Method, Mutation, Peer, QuicError, Result, ShardMap, Stage, Stream,
    SystemEntropy, TlsConnect, Transport, Watch, audit, backup,
    context::{Credential, Environment, Flags, Origin, Sourced},
    duration, exit_code, methods,
    peer::{self, ClientWire, Condition, Duty, Report, Serving, ShardKey, Why, Wire},
    shards::{self, Cell, Change, Heard, Known, Located, Miss, Standing, Token, Update},
    watch,
};
use futures::future::BoxFuture;
use proto::v1;
use secrecy::SecretString;
use tokio::sync::mpsc;
use tonic::Code;

fn is<T>(_: T) {}

/// Every call with its messages, and the marker of it.
macro_rules! calls {
    ($client:ident: $($call:ident, $marker:ident: $request:ident -> $response:ident;)*) => {
        $(
            let answer: Answer<v1::$response> = $client.$call(v1::$request::default()).await?;
            let answer: Answer<v1::$response> =
                $client.call::<methods::$marker>(v1::$request::default(), CallOptions::default()).await?;
        )*
    };
}

mod fourth;
mod second;
mod third;

async fn calls(client: &Client) -> Result<()> {
    calls! { client:
        list_peers, ListPeers: ListPeersRequest -> ListPeersResponse;
        get_peer, GetPeer: GetPeerRequest -> Peer;
        register_peer, RegisterPeer: RegisterPeerRequest -> Peer;
        patch_peer, PatchPeer: PatchPeerRequest -> Peer;
        deregister_peer, DeregisterPeer: DeregisterPeerRequest -> Peer;
        cordon_peer, CordonPeer: CordonPeerRequest -> Peer;
        uncordon_peer, UncordonPeer: UncordonPeerRequest -> Peer;
        drain_peer, DrainPeer: DrainPeerRequest -> Peer;
        drain_peers, DrainPeers: DrainPeersRequest -> Operation;
        undrain_peer, UndrainPeer: UndrainPeerRequest -> Peer;
        list_operations, ListOperations: ListOperationsRequest -> ListOperationsResponse;
        get_operation, GetOperation: GetOperationRequest -> Operation;
        cancel_operation, CancelOperation: CancelOperationRequest -> Operation;
        list_approvals, ListApprovals: ListApprovalsRequest -> ListApprovalsResponse;
        get_approval, GetApproval: GetApprovalRequest -> Approval;
        approve_approval, ApproveApproval: ApproveApprovalRequest -> Approval;
        reject_approval, RejectApproval: RejectApprovalRequest -> Approval;
        list_audit_records, ListAuditRecords: ListAuditRecordsRequest -> ListAuditRecordsResponse;
        list_audit_checkpoints, ListAuditCheckpoints: ListAuditCheckpointsRequest -> ListAuditCheckpointsResponse;
        get_status, GetStatus: GetStatusRequest -> Status;
        list_members, ListMembers: ListMembersRequest -> ListMembersResponse;
        remove_member, RemoveMember: RemoveMemberRequest -> ListMembersResponse;
        transfer_leadership, TransferLeadership: TransferLeadershipRequest -> Status;
        invite_member, InviteMember: InviteMemberRequest -> Invitation;
        add_member, AddMember: AddMemberRequest -> ListMembersResponse;
        promote_member, PromoteMember: PromoteMemberRequest -> ListMembersResponse;
        list_alarms, ListAlarms: ListAlarmsRequest -> ListAlarmsResponse;
        disarm_alarm, DisarmAlarm: DisarmAlarmRequest -> ListAlarmsResponse;
        get_history, GetHistory: GetHistoryRequest -> History;
        compact_history, CompactHistory: CompactHistoryRequest -> Compaction;
        get_upgrade, GetUpgrade: GetUpgradeRequest -> Upgrade;
        finalize_upgrade, FinalizeUpgrade: FinalizeUpgradeRequest -> FeatureLevel;
        list_clusters, ListClusters: ListClustersRequest -> ListClustersResponse;
        get_cluster, GetCluster: GetClusterRequest -> Cluster;
        apply_cluster, ApplyCluster: ApplyClusterRequest -> Cluster;
        promote_cluster, PromoteCluster: PromoteClusterRequest -> Cluster;
        demote_cluster, DemoteCluster: DemoteClusterRequest -> Cluster;
        list_namespaces, ListNamespaces: ListNamespacesRequest -> ListNamespacesResponse;
        get_namespace, GetNamespace: GetNamespaceRequest -> Namespace;
        create_namespace, CreateNamespace: CreateNamespaceRequest -> Namespace;
        reshape_namespace, ReshapeNamespace: ReshapeNamespaceRequest -> Namespace;
        set_namespace_policy, SetNamespacePolicy: SetNamespacePolicyRequest -> Namespace;
        delete_namespace, DeleteNamespace: DeleteNamespaceRequest -> Namespace;
        list_shards, ListShards: ListShardsRequest -> ListShardsResponse;
        get_shard, GetShard: GetShardRequest -> Shard;
        locate_shard, LocateShard: LocateShardRequest -> Shard;
        list_shard_history, ListShardHistory: ListShardHistoryRequest -> ListShardHistoryResponse;
        diff_shards, DiffShards: DiffShardsRequest -> DiffShardsResponse;
        simulate_shards, SimulateShards: SimulateShardsRequest -> SimulateShardsResponse;
        move_shard, MoveShard: MoveShardRequest -> Shard;
        cancel_move, CancelMove: CancelMoveRequest -> Shard;
        acknowledge_move, AcknowledgeMove: AcknowledgeMoveRequest -> Shard;
        pause_shard, PauseShard: PauseShardRequest -> Shard;
        resume_shard, ResumeShard: ResumeShardRequest -> Shard;
        disable_shard, DisableShard: DisableShardRequest -> Shard;
        enable_shard, EnableShard: EnableShardRequest -> Shard;
        heartbeat, Heartbeat: HeartbeatRequest -> HeartbeatResponse;
        list_presence, ListPresence: ListPresenceRequest -> ListPresenceResponse;
        get_config, GetConfig: GetConfigRequest -> Config;
        patch_config, PatchConfig: PatchConfigRequest -> Config;
        list_config_versions, ListConfigVersions: ListConfigVersionsRequest -> ListConfigVersionsResponse;
        rollback_config, RollbackConfig: RollbackConfigRequest -> Config;
        get_node_report, GetNodeReport: GetNodeReportRequest -> NodeReport;
        set_log_level, SetLogLevel: SetLogLevelRequest -> LogLevel;
        can_i, CanI: CanIRequest -> CanIResponse;
        list_actions, ListActions: ListActionsRequest -> ListActionsResponse;
        begin_session, BeginSession: BeginSessionRequest -> Session;
        get_session, GetSession: GetSessionRequest -> Session;
        end_session, EndSession: EndSessionRequest -> EndSessionsResponse;
        revoke_sessions, RevokeSessions: RevokeSessionsRequest -> EndSessionsResponse;
    }
    let waited: Answer<v1::Operation> = client.wait_operation("op-1", 1, Duration::ZERO).await?;
    let local = Some(Consistency::Local);
    let mut backup: Stream<v1::BackupChunk> = client.save_backup(v1::SaveBackupRequest::default(), local).await?;
    is::<&Meta>(&backup.meta);
    let chunk: Option<v1::BackupChunk> = backup.next().await?;
    let options = CallOptions::default();
    let opened: Stream<v1::BackupChunk> = client.open::<methods::SaveBackup>(Default::default(), options).await?;
    is::<Stream<v1::BackupChunk>>(opened.silent_for(Duration::ZERO));
    Ok(())
}

/// A method as others may define one.
fn method<M: Method>(mut request: M::Request) {
    is::<(&str, bool, bool)>((M::PATH, M::MUTATION, M::LEADER));
    is::<Option<&mut String>>(M::key(&mut request));
    is::<bool>(M::is_dry_run(&request));
}

/// Uses the setters that every mutation of a record has.
fn mutation<R: Mutation>() -> R {
    let mut request = R::default();
    request.set_reason(String::new());
    request.set_ticket(String::new());
    request.set_dry_run(true);
    request.set_if_match(String::new());
    request.set_if_revision(1);
    request.set_idempotency_key(String::new());
    request
}

fn clients(context: &Context, connector: Arc<dyn Connect>, entropy: Arc<dyn Entropy>) -> Result<()> {
    is::<[Duration; 3]>([Client::MUTATION_TIMEOUT_MAX, Client::TIMEOUT, Client::LONG_POLL_MAX]);
    let client: Client = Client::new(context)?;
    let builder: Builder = Client::builder(
        vec![Endpoint::from_str("https://h:1").map_err(|_| unsaid())?],
        connector,
    );
    let builder: Builder = builder
        .transport(Transport::Auto)
        .token(SecretString::from("token"))
        .timeout(Duration::ZERO)
        .connect_timeout(Duration::ZERO)
        .attempt_timeout(Duration::ZERO)
        .consistency(Consistency::Linearizable)
        .entropy(entropy)
        .user_agent("agent")
        .traceparent("trace");
    let built: Client = builder.build()?;
    let built: Client = Builder::from_context(context)?.build()?;
    let other: Client = built.clone().with_token(&SecretString::from("token"))?;
    is::<&[Endpoint]>(other.endpoints());
    is::<Duration>(other.timeout());
    is::<Vec<(Endpoint, Downgrade)>>(other.downgrades());
    let options = CallOptions {
        timeout: Some(Duration::ZERO),
        attempt_timeout: None,
        consistency: Some(Consistency::Default),
        only: None::<Endpoint>,
        once: true,
        stay: true,
        dry_run: true,
        idempotency_key: String::new(),
        ..CallOptions::default()
    };
    Ok(())
}

fn unsaid() -> Error {
    Error::invalid("detail", "hint")
}

fn answers(answer: Answer<v1::Peer>) {
    let Meta {
        etag,
        revision,
        epoch,
        request_id,
        replayed,
        dry_run,
        approval_needed,
        preview,
        endpoint,
        transport,
        downgrade,
        idempotency_key,
        attempts,
        ..
    } = answer.meta.clone();
    is::<(Option<String>, Option<u64>, Option<u64>, Option<String>)>((etag, revision, epoch, request_id));
    is::<(bool, bool, Option<String>, Option<Box<v1::Preview>>)>((replayed, dry_run, approval_needed, preview));
    is::<(String, &'static str, Option<Downgrade>)>((endpoint, transport, downgrade));
    is::<(String, u32)>((idempotency_key, attempts));
    let mapped: Answer<String> = answer.map(|peer| peer.id);
    is::<String>(mapped.message);
}

fn errors(error: Error) {
    let made = [
        Error::local("code", Code::Internal, "detail", "hint"),
        Error::invalid("detail", "hint"),
        Error::deadline("detail", "hint"),
        Error::cannot_connect(vec![Attempt {
            endpoint: String::new(),
            why: String::new(),
        }]),
        Error::from_status(&tonic::Status::ok("")),
    ];
    is::<[&str; 4]>([error.code(), error.detail(), error.hint(), error.idempotency_key()]);
    is::<[bool; 4]>([
        error.retryable(),
        error.is_remote(),
        error.replayed(),
        error.outcome_unknown(),
    ]);
    is::<(&v1::Problem, Option<&v1::Approval>)>((error.problem(), error.approval()));
    is::<(Code, &[Attempt], u8, Option<&str>)>((error.status(), error.attempts(), error.exit_code(), error.leader()));
    is::<u8>(exit_code("not_found", Code::NotFound));
    let error: Error = error.or_hint("hint").with_detail("more");
    is::<Box<dyn std::error::Error + Send + Sync>>(Box::new(error));
}

fn contexts() -> Result<()> {
    let flags = Flags {
        context: None::<PathBuf>,
        endpoints: None::<String>,
        ca: None::<PathBuf>,
        token_file: None::<PathBuf>,
        cert: None::<PathBuf>,
        key: None::<PathBuf>,
        timeout: None::<Duration>,
        transport: None::<String>,
        ..Flags::default()
    };
    let environment: Environment = [("MESH_CA".to_owned(), String::new())].into_iter().collect();
    is::<Option<&str>>(environment.get("MESH_CA"));
    let context: Context = Context::load(&flags, &Environment::from_process())?;
    is::<&Sourced<Option<PathBuf>>>(context.file());
    is::<&Sourced<Vec<Endpoint>>>(context.endpoints());
    is::<&Sourced<Option<PathBuf>>>(context.ca());
    is::<(&Credential, &Origin)>((context.credential(), context.credential_origin()));
    is::<(Duration, &Origin)>((context.timeout(), context.timeout_origin()));
    is::<&Sourced<Transport>>(context.transport());
    is::<Option<Vec<u8>>>(context.read_ca()?);
    let Sourced { value, origin, .. } = context.transport().clone();
    is::<&str>(match value {
        Transport::Auto | Transport::H3 | Transport::H2 => value.as_str(),
        #[allow(unreachable_patterns)]
        _ => "",
    });
    is::<String>(match &origin {
        Origin::Default => String::new(),
        Origin::File { path, line } => format!("{path:?}:{}", line + 1_usize),
        Origin::Env(name) | Origin::Flag(name) => (*name).to_owned(),
        #[allow(unreachable_patterns)]
        _ => origin.to_string(),
    });
    let credentials = [
        Credential::None,
        Credential::Token(SecretString::from("token")),
        Credential::TokenFile(PathBuf::new()),
        Credential::Certificate {
            cert: PathBuf::new(),
            key: PathBuf::new(),
        },
    ];
    Ok(())
}

fn small_things(endpoint: &Endpoint) {
    is::<(&str, u16, bool, String, bool)>((
        endpoint.host(),
        endpoint.port(),
        endpoint.is_tls(),
        endpoint.authority(),
        endpoint.is_loopback(),
    ));
    is::<Option<Endpoint>>(Endpoint::parse_any("http://h:1").ok());
    is::<String>(endpoint.to_string());
    is::<(Duration, String)>((duration::MAX, duration::format(Duration::ZERO)));
    let parsed: std::result::Result<Duration, duration::ParseError> = duration::parse("1s");
    if let Err(error) = parsed {
        match error {
            duration::ParseError::Empty => {}
            duration::ParseError::NoUnit(text)
            | duration::ParseError::Malformed(text)
            | duration::ParseError::TooLong(text) => is::<String>(text),
            #[allow(unreachable_patterns)]
            _ => {}
        }
    }
    for consistency in [Consistency::Default, Consistency::Linearizable, Consistency::Local] {
        is::<&'static str>(consistency.as_str());
    }
    for why in [
        Downgrade::Timeout,
        Downgrade::Refused,
        Downgrade::Unreachable,
        Downgrade::Handshake,
        Downgrade::Lost,
    ] {
        is::<[&'static str; 2]>([why.as_str(), why.describe()]);
    }
}

/// Another network and another source of randomness.
struct Own;

impl Connect for Own {
    fn connect(&self, _: &Endpoint) -> BoxFuture<'static, std::result::Result<BoxStream, ConnectError>> {
        let stages = [Stage::Network, Stage::Tls, Stage::Http, Stage::Http3, Stage::Timeout];
        let error = ConnectError::new(stages[0], &std::io::Error::other("no"));
        let error = ConnectError {
            stage: error.stage,
            detail: error.detail,
        };
        let quic = QuicError {
            why: Downgrade::Refused,
            error: error.clone(),
        };
        Box::pin(async { Err(error) })
    }
}

impl Entropy for Own {
    fn random(&self) -> u64 {
        SystemEntropy.random()
    }

    fn wall_ms(&self) -> u64 {
        SystemEntropy.wall_ms()
    }
}

fn tls(stream: tokio::io::DuplexStream) -> Result<Arc<dyn Connect>> {
    let stream: Box<dyn ByteStream> = Box::new(stream);
    Ok(Arc::new(TlsConnect::new(Some(b"ca"), Some((b"certificate", b"key")))?))
}

async fn trail(client: &Client, kept: &[v1::AuditCheckpoint]) -> Result<()> {
    let report: audit::Report = audit::verify(client, Some(b"ca"), kept, |_: u64, _: u64| {}).await?;
    let file = || Ok(std::io::Cursor::new(Vec::<u8>::new()));
    let report: audit::Report = audit::verify_export(file, None, kept, |_: u64, _: u64| {})?;
    is::<(String, u64, u64, u64, String)>((
        report.mesh,
        report.first_revision,
        report.last_revision,
        report.records,
        report.head,
    ));
    is::<(u64, Option<u64>, bool, bool)>((
        report.checkpoints,
        report.covered_through,
        report.anchored,
        report.signatures_checked,
    ));
    is::<(u64, u64, Option<v1::AuditCheckpoint>)>((
        report.exported_matched,
        report.exported_pruned,
        report.newest_checkpoint,
    ));
    let range = audit::Range {
        from: None::<prost_types::Timestamp>,
        to: None::<prost_types::Timestamp>,
        after_revision: 1,
        ..audit::Range::default()
    };
    let mut export: audit::Export = audit::Export::begin(client, range).await?;
    is::<Option<String>>(export.next().await?);
    is::<((u64, u64), u64, (u64, u64))>((export.progress(), export.records(), export.revisions()));
    let signers: audit::Signers = audit::Signers::new(b"ca", "mesh")?;
    is::<std::result::Result<(), String>>(signers.check(&kept[0], Some(1)));
    Ok(())
}

fn backups() -> Result<()> {
    let mut receiver = backup::Receiver::new();
    receiver.take(b"bytes")?;
    is::<Option<&backup::Header>>(receiver.header());
    is::<(backup::Header, backup::End)>(receiver.finish()?);
    is::<backup::Contents>(backup::verify(std::io::empty(), |_: u64| {})?);
    Ok(())
}

async fn watches(client: &Client) -> Result<()> {
    fn watch_of<M: watch::WatchMethod<Response = R>, R>(client: &Client) -> Watch<M> {
        client.watch::<M>(Default::default()).patience(Duration::ZERO)
    }
    watch_of::<watch::WatchMesh, v1::WatchMessage>(client);
    watch_of::<watch::WatchPeers, v1::WatchMessage>(client);
    watch_of::<watch::WatchOperations, v1::WatchMessage>(client);
    watch_of::<watch::WatchClusters, v1::WatchMessage>(client);
    watch_of::<watch::WatchConfig, v1::WatchMessage>(client);
    watch_of::<watch::WatchApprovals, v1::WatchMessage>(client);
    watch_of::<watch::WatchNamespaces, v1::WatchMessage>(client);
    watch_of::<watch::WatchShards, v1::WatchMessage>(client);
    let mut watch = watch_of::<watch::WatchAudit, v1::WatchAuditMessage>(client);
    match watch.next().await? {
        watch::Event::Message { part, message } => match part {
            watch::Part::Begun | watch::Part::Revision | watch::Part::Progress => {}
            watch::Part::Snapshot { last } => is::<bool>(last),
            #[allow(unreachable_patterns)]
            _ => {}
        },
        watch::Event::Interrupted { why, anew } => is::<(Error, bool)>((why, anew)),
        #[allow(unreachable_patterns)]
        _ => {}
    }
    is::<&str>(watch.token());
    watch.elsewhere();
    Ok(())
}

async fn maps(client: &Client) -> Result<()> {
    let options = shards::Options {
        namespace: None::<String>,
        cache: None::<PathBuf>,
        ..shards::Options::default()
    };
    let map: ShardMap = ShardMap::start(client, options).await;
    is::<ShardMap>(ShardMap::fixed(1, vec![v1::Shard::default()]));
    map.wait(Duration::ZERO).await?;
    map.reach(1, Duration::ZERO).await?;
    let located: std::result::Result<Located, Miss> = map.locate("orders", b"key");
    match map.shard("orders", 1) {
        Ok(located) => is::<(u32, Option<&str>, Token, &Arc<Cell>)>((
            located.shard(),
            located.owner(),
            located.token(),
            located.cell(),
        )),
        Err(Miss::Namespace | Miss::Count) => {}
        Err(Miss::Shard(shard)) => is::<u32>(shard),
        #[allow(unreachable_patterns)]
        Err(_) => {}
    }
    let (revision, cells): (u64, Vec<Arc<Cell>>) = map.shards();
    let cell = &cells[0];
    is::<(&Arc<str>, u32, &Option<Arc<str>>, &Vec<Arc<str>>)>((
        &cell.namespace,
        cell.shard,
        &cell.owner,
        &cell.replicas,
    ));
    is::<(v1::shard::Status, Token, u64, u64)>((cell.status, cell.token, cell.created_revision, cell.changed_revision));
    let standing: Standing = map.standing();
    is::<(u64, u64, bool, Option<u64>)>((
        standing.revision,
        standing.epoch,
        standing.confirmed,
        standing.stale_since_ms,
    ));
    is::<(Duration, Option<String>)>((standing.age, standing.trouble));
    is::<(Option<String>, Option<String>, u64)>((
        standing.cache_refused,
        standing.cache_unwritten,
        standing.refused_older,
    ));
    let token = Token {
        mesh_epoch: 1,
        shard_epoch: 2,
    };
    is::<Token>(Token::from(Some(v1::FencingToken::from(token))));
    is::<(bool, String)>((token > Token::default(), token.to_string()));
    map.clone().close().await;
    Ok(())
}

/// A peer's own work.
struct Work;

impl Duty for Work {
    fn prepare(&self, shard: &ShardKey) -> BoxFuture<'static, std::result::Result<(), String>> {
        is::<(&Arc<str>, u32)>((&shard.namespace, shard.shard));
        Box::pin(async { Ok(()) })
    }

    fn abandon(&self, shard: &ShardKey) {}

    fn start(&self, shard: &ShardKey, token: Token) {}

    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, ()> {
        match why {
            Why::Moving | Why::Lost | Why::Lease | Why::Token | Why::Epoch | Why::Leaving => {}
            #[allow(unreachable_patterns)]
            _ => {}
        }
        Box::pin(async {})
    }
}

impl Wire for Work {
    fn heartbeat(&self, request: v1::HeartbeatRequest) -> BoxFuture<'static, Result<v1::HeartbeatResponse>> {
        Box::pin(async { Err(unsaid()) })
    }

    fn acknowledge(&self, request: v1::AcknowledgeMoveRequest) -> BoxFuture<'static, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn follow(&self, request: v1::WatchShardsRequest, known: Known) -> mpsc::Receiver<Heard> {
        let (tell, heard) = mpsc::channel(1);
        let (mesh, epoch) = (known.mesh, known.epoch);
        let update = Update::Revision {
            revision: 1,
            changes: vec![
                Change::Is(v1::Shard::default()),
                Change::Gone {
                    namespace: String::new(),
                    shard: 1,
                },
            ],
        };
        let token = String::new();
        for said in [
            Heard::Begun { mesh, epoch },
            Heard::Update { update, token },
            Heard::Older(String::new()),
            Heard::Broken(unsaid()),
        ] {
            let _ = tell.try_send(said);
        }
        heard
    }
}

async fn peers(client: Client) {
    is::<ClientWire>(ClientWire::new(client.clone()));
    is::<Peer>(Peer::over(Arc::new(Work), "edge-1", Arc::new(Work)));
    let peer: Peer = Peer::new(client, "edge-1", Arc::new(Work)).stop_within(Duration::ZERO);
    let peer: Peer = peer.reports(|| Report {
        condition: Condition::Busy,
        capacity: 1,
        load: 1,
        telemetry: BTreeMap::<String, u64>::new(),
        ..Report::default()
    });
    let serving: Serving = peer.serving();
    let shard = ShardKey {
        namespace: "orders".into(),
        shard: 1,
    };
    is::<Option<Token>>(serving.token(&shard));
    is::<BTreeMap<ShardKey, Token>>(serving.tokens());
    is::<Option<tokio::time::Instant>>(serving.until());
    is::<[Condition; 3]>([Condition::Ready, Condition::Busy, Condition::Leaving]);
    peer.run(async {}).await;
}

/// Uses the peer's core directly, as a program without the SDK's loop would.
fn core() {
    use peer::{
        core::{Core, RETRY},
        event::{Acknowledgement, Action, Event},
    };
    let mut core = Core::new("edge-1");
    is::<(Option<Duration>, &Known, &BTreeMap<ShardKey, Token>)>((core.lease_until(), core.known(), core.serving()));
    is::<(bool, bool, Option<Duration>)>((core.is_idle(), core.has_said_all(), core.wake()));
    let (shard, begun) = (
        ShardKey {
            namespace: "orders".into(),
            shard: 1,
        },
        1,
    );
    let step = v1::shard::r#move::Step::Preparing;
    let events = [
        Event::Tick,
        Event::Answered {
            sent: RETRY,
            lease: RETRY,
            view_revision: 1,
            epoch: 1,
            next: RETRY,
        },
        Event::Unanswered,
        Event::Refused,
        Event::Begun {
            mesh: String::new(),
            epoch: 1,
        },
        Event::View(Update::Whole {
            revision: 1,
            shards: vec![],
        }),
        Event::View(Update::Reached { revision: 1 }),
        Event::Prepared {
            shard: shard.clone(),
            begun,
            ready: true,
        },
        Event::Stopped { shard: shard.clone() },
        Event::StopFailed { shard: shard.clone() },
        Event::Told {
            shard,
            begun,
            step,
            done: true,
        },
        Event::Leave,
    ];
    for action in events.into_iter().flat_map(|event| core.on(RETRY, event)) {
        match action {
            Action::Beat { seen_revision, leaving } => is::<(u64, bool)>((seen_revision, leaving)),
            Action::Prepare { shard, begun } => is::<(ShardKey, u64)>((shard, begun)),
            Action::Abandon { shard } => is::<ShardKey>(shard),
            Action::Start { shard, token } => is::<(ShardKey, Token)>((shard, token)),
            Action::Stop { shard, token, why } => is::<(ShardKey, Token, Why)>((shard, token, why)),
            Action::Follow(known) => is::<Known>(known),
            Action::Acknowledge(Acknowledgement {
                shard,
                begun,
                step,
                token,
                failed,
                ..
            }) => is::<(ShardKey, u64, Token, bool)>((shard, begun, token, failed)),
            #[allow(unreachable_patterns)]
            _ => {}
        }
    }
}
