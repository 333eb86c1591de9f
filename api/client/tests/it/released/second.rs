//! The additions of release 0.2.0, and the complete shape of its open structs and enums.
//!
//! The events and actions of `peer::core` are left out: they grow with the protocol.
#![allow(clippy::unneeded_field_pattern, reason = "the patterns must name every field")]

use std::{borrow::Cow, collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use api_client::{
    Answer, Builder, CallOptions, Client, Context, Peer, Result, Route, Router, ShardMap, audit, context, methods,
    peer::{self, Claim, Duty, Join, Member, Owner, Report, Serving, ShardKey, Why},
    router::RouterBuilder,
    selector,
    shards::{self, Token},
    tail, watch,
};
use futures::future::BoxFuture;
use proto::v1;

use super::is;

async fn calls(client: &Client) -> Result<()> {
    calls! { client:
        join_peer, JoinPeer: JoinPeerRequest -> JoinPeerResponse;
        leave_peer, LeavePeer: LeavePeerRequest -> Peer;
        failback_cluster, FailbackCluster: FailbackClusterRequest -> Cluster;
        get_replication, GetReplication: GetReplicationRequest -> ReplicationStatus;
        list_tail, ListTail: ListTailRequest -> ListTailResponse;
        import_tail, ImportTail: ImportTailRequest -> ImportTailResponse;
        reseed, Reseed: ReseedRequest -> ReplicationStatus;
        list_cluster_trail, ListClusterTrail: ListClusterTrailRequest -> ListClusterTrailResponse;
        get_hand_over, GetHandOver: GetHandOverRequest -> HandOver;
        deliver_hand_over, DeliverHandOver: DeliverHandOverRequest -> ReplicationStatus;
        list_shard_loads, ListShardLoads: ListShardLoadsRequest -> ListShardLoadsResponse;
        list_rebalance_plans, ListRebalancePlans: ListRebalancePlansRequest -> ListRebalancePlansResponse;
        get_rebalance_plan, GetRebalancePlan: GetRebalancePlanRequest -> RebalancePlan;
        create_rebalance_plan, CreateRebalancePlan: CreateRebalancePlanRequest -> RebalancePlan;
        approve_rebalance_plan, ApproveRebalancePlan: ApproveRebalancePlanRequest -> RebalancePlan;
        reject_rebalance_plan, RejectRebalancePlan: RejectRebalancePlanRequest -> RebalancePlan;
        cancel_rebalance_plan, CancelRebalancePlan: CancelRebalancePlanRequest -> RebalancePlan;
        pause_rebalance_plan, PauseRebalancePlan: PauseRebalancePlanRequest -> RebalancePlan;
        resume_rebalance_plan, ResumeRebalancePlan: ResumeRebalancePlanRequest -> RebalancePlan;
        rollback_rebalance_plan, RollbackRebalancePlan: RollbackRebalancePlanRequest -> RebalancePlan;
        get_rebalancer, GetRebalancer: GetRebalancerRequest -> Rebalancer;
        explain_rebalancer, ExplainRebalancer: ExplainRebalancerRequest -> RebalancerExplanation;
        revoke_credentials, RevokeCredentials: RevokeCredentialsRequest -> Revocation;
        list_revocations, ListRevocations: ListRevocationsRequest -> ListRevocationsResponse;
        lift_revocation, LiftRevocation: LiftRevocationRequest -> Revocation;
    }
    client.watch::<watch::WatchRebalancePlans>(Default::default());
    client.watch::<watch::WatchRebalancer>(Default::default());
    Ok(())
}

/// A program that builds or destructures a struct names all its fields.
fn structs() {
    let _ = |audit::Report {
                 mesh,
                 first_revision,
                 last_revision,
                 records,
                 head,
                 checkpoints,
                 covered_through,
                 anchored,
                 signatures_checked,
                 exported_matched,
                 exported_pruned,
                 newest_checkpoint,
                 reworded,
             }: audit::Report| ();
    let _ = |audit::Range {
                 from,
                 to,
                 after_revision,
             }: audit::Range| ();
    let _ = |CallOptions {
                 timeout,
                 attempt_timeout,
                 consistency,
                 only,
                 once,
                 stay,
                 dry_run,
                 idempotency_key,
             }: CallOptions| ();
    let _ = |api_client::ConnectError { stage, detail }: api_client::ConnectError| ();
    let _ = |api_client::QuicError { why, error }: api_client::QuicError| ();
    let _ = |context::Sourced { value, origin }: context::Sourced<()>| ();
    let _ = |context::Flags {
                 context,
                 endpoints,
                 ca,
                 token_file,
                 cert,
                 key,
                 timeout,
                 transport,
             }: context::Flags| ();
    let _ = |api_client::Attempt { endpoint, why }: api_client::Attempt| ();
    let _ = |Answer { message, meta }: Answer<()>| ();
    let _ = |api_client::Meta {
                 etag,
                 revision,
                 epoch,
                 request_id,
                 replayed,
                 dry_run,
                 approval_needed,
                 preview,
                 endpoint,
                 cluster,
                 staleness,
                 transport,
                 downgrade,
                 idempotency_key,
                 attempts,
             }: api_client::Meta| ();
    let _ = |ShardKey { namespace, shard }: ShardKey| ();
    let _ = |Owner { id, endpoints }: Owner| ();
    let _ = |Report {
                 condition,
                 capacity,
                 load,
                 telemetry,
             }: Report| ();
    let _ = |shards::Known { mesh, epoch }: shards::Known| ();
    let _ = |shards::Standing {
                 revision,
                 epoch,
                 confirmed,
                 stale_since_ms,
                 age,
                 trouble,
                 cache_refused,
                 cache_unwritten,
                 refused_older,
             }: shards::Standing| ();
    let _ = |shards::Options { namespace, cache }: shards::Options| ();
    let _ = |shards::Cell {
                 namespace,
                 shard,
                 owner,
                 replicas,
                 status,
                 token,
                 created_revision,
                 changed_revision,
             }: shards::Cell| ();
    let _ = |Token {
                 mesh_epoch,
                 shard_epoch,
             }: Token| ();
}

/// A program that matches an enum without a wildcard names all its variants.
fn enums() {
    let _ = |value: api_client::Stage| match value {
        api_client::Stage::Network
        | api_client::Stage::Tls
        | api_client::Stage::Http
        | api_client::Stage::Http3
        | api_client::Stage::Timeout => (),
    };
    let _ = |value: api_client::Consistency| match value {
        api_client::Consistency::Default | api_client::Consistency::Linearizable | api_client::Consistency::Local => (),
    };
    let _ = |value: context::Origin| match value {
        context::Origin::Default
        | context::Origin::File { path: _, line: _ }
        | context::Origin::Env(_)
        | context::Origin::Flag(_) => (),
    };
    let _ = |value: context::Transport| match value {
        context::Transport::Auto | context::Transport::H3 | context::Transport::H2 => (),
    };
    let _ = |value: context::Credential| match value {
        context::Credential::None
        | context::Credential::Token(_)
        | context::Credential::TokenFile(_)
        | context::Credential::Certificate { cert: _, key: _ } => (),
    };
    let _ = |value: api_client::Downgrade| match value {
        api_client::Downgrade::Timeout
        | api_client::Downgrade::Refused
        | api_client::Downgrade::Unreachable
        | api_client::Downgrade::Handshake
        | api_client::Downgrade::Lost => (),
    };
    let _ = |value: peer::Condition| match value {
        peer::Condition::Ready | peer::Condition::Busy | peer::Condition::Leaving => (),
    };
    let _ = |value: Why| match value {
        Why::Moving | Why::Lost | Why::Lease | Why::Token | Why::Epoch | Why::Leaving => (),
    };
    let _ = |value: shards::Change| match value {
        shards::Change::Is(_)
        | shards::Change::Gone { namespace: _, shard: _ }
        | shards::Change::Endpoints { peer: _, endpoints: _ } => (),
    };
    let _ = |value: shards::Update| match value {
        shards::Update::Whole { revision: _, shards: _ }
        | shards::Update::Revision {
            revision: _,
            changes: _,
        }
        | shards::Update::Reached { revision: _ } => (),
    };
    let _ = |value: shards::Heard| match value {
        shards::Heard::Begun { mesh: _, epoch: _ }
        | shards::Heard::Update { update: _, token: _ }
        | shards::Heard::Older(_)
        | shards::Heard::Broken(_) => (),
    };
    let _ = |value: shards::Miss| match value {
        shards::Miss::Namespace | shards::Miss::Count | shards::Miss::Shard(_) => (),
    };
    let _ = |value: watch::Part| match value {
        watch::Part::Begun | watch::Part::Snapshot { last: _ } | watch::Part::Revision | watch::Part::Progress => (),
    };
    let _ = |value: watch::Event<()>| match value {
        watch::Event::Message { part: _, message: _ } | watch::Event::Interrupted { why: _, anew: _ } => (),
    };
}

fn shared<T: Clone + Send + Sync + 'static>(_: &T) {}

fn clients(context: &Context, mut error: api_client::Error, meta: api_client::Meta) -> Result<()> {
    let client: Client = Builder::from_context(context)?.routing_file(None::<PathBuf>).build()?;
    is::<[Client; 2]>([client.in_cluster("west"), client.in_any_cluster()]);
    is::<(Option<String>, &[String])>((client.active_cluster(), client.warnings()));
    is::<Option<(String, Duration)>>(client.last_stale_read());
    is::<Option<v1::Preview>>(error.take_preview());
    is::<(Option<String>, Option<Duration>)>((meta.cluster, meta.staleness));
    is::<Result<Option<&str>>>(context::Environment::from_process().read("MESH_TOKEN"));
    is::<Cow<'_, str>>(selector::quote("a,b"));
    is::<(u32, Token)>((shards::shard_of(b"key", 8), "1.2".parse()?));
    is::<(usize, Option<String>)>((tail::LINE_BYTES_MAX, tail::to_line(&v1::TailEntry::default()).ok()));
    is::<Option<v1::TailEntry>>(tail::from_line(b"{}").ok());
    Ok(())
}

async fn routers(client: Client, map: ShardMap, located: shards::Located) -> Result<()> {
    let builder: RouterBuilder = Router::connect("orders")
        .client(client)
        .cache("file")
        .timeout(Duration::ZERO);
    let router: Router = builder.await?;
    shared(&router);
    let route: Route = router.owner("key")?;
    shared(&route);
    is::<(&str, &[String], u32)>((route.peer(), route.endpoints(), route.shard()));
    is::<(Token, bool, bool)>((route.token(), route.believed(), route == route.clone()));
    let request = |route: Route| async move { Ok::<u32, String>(route.shard()) };
    is::<u32>(router.call("key", request).await?);
    is::<u32>(router.call_within(Duration::ZERO, b"key", request).await?);
    is::<(bool, shards::Standing)>((router.believed(), router.standing()));
    router.close().await;
    is::<(Router, &[String])>((Router::from_map(map, "orders"), located.endpoints()));
    Ok(())
}

struct Work;

impl Duty for Work {
    fn prepare(&self, shard: &ShardKey) -> BoxFuture<'static, std::result::Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn prepare_from(
        &self,
        shard: &ShardKey,
        owner: Option<&Owner>,
    ) -> BoxFuture<'static, std::result::Result<(), String>> {
        self.prepare(shard)
    }

    fn abandon(&self, shard: &ShardKey) {}

    fn start(&self, shard: &ShardKey, token: Token) {}

    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn failed(&self, error: &api_client::Error) {}
}

async fn members(client: Client, core: &peer::core::Core) -> Result<()> {
    is::<Peer>(Peer::new(client.clone(), "p1", Arc::new(Work)).without_hand_over());
    let join: Join = Peer::join("orders", "10.0.0.1:8443")
        .duty(Arc::new(Work))
        .client(client);
    let join = join.name("a").region("eu").zone("a").label("k", "v").weight(1);
    let join = join
        .timeout(Duration::ZERO)
        .callback_timeout(Duration::ZERO)
        .stop_within(Duration::ZERO);
    let member: Member = join.reports(Report::default).await?;
    shared(&member);
    is::<(&str, BTreeMap<ShardKey, Token>)>((member.id(), member.shards()));
    let claims: [Option<Claim>; 2] = [member.claim("key"), member.claim_in("orders", b"key")];
    let serving: Serving = member.serving();
    shared(&serving);
    for claim in claims.into_iter().flatten() {
        shared(&claim);
        is::<bool>(serving.claim(&claim.shard) == Some(claim.clone()));
        serving.record(&claim.shard, 1);
        is::<(bool, Option<&Owner>)>((core.has_affinity(&claim.shard), core.source(&claim.shard)));
        is::<(ShardKey, Token, bool)>((claim.shard, claim.token, claim.believed));
    }
    is::<(bool, bool, Option<v1::presence::Condition>)>((core.is_confirmed(), core.is_leaving(), core.condition()));
    member.wait().await?;
    member.stop().await
}
