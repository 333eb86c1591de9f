//! The API of a mesh with the two clusters `c1` and `c2`.

mod failover;
mod link;
mod passive;

use std::time::Duration;

use prost::Message as _;
use proto::v1;
use serde_json::{Value, json};
use statemachine::{
    Batch, BatchItem, Command, EnrollCluster, NodeId, Origin, Outcome, RecordProgress, Request, Stamp, cluster,
};
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::world::{ADMIN, TestResponse, World};

const LOCAL: (&str, &str) = ("mesh-consistency", "local");
const FORWARD: (&str, &str) = ("mesh-route", "forward");
const DRY_RUN: (&str, &str) = ("mesh-dry-run", "true");
const KEY: (&str, &str) = ("idempotency-key", "k1");

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(20)
}

/// Returns an active and a seeded passive cluster with these numbers of nodes.
pub async fn pair(active: u64, passive: u64) -> (World, World) {
    beside(World::new(active, Default::default()).await, passive).await
}

/// Gives an active cluster a seeded passive one with this number of nodes.
pub async fn beside(a: World, passive: u64) -> (World, World) {
    let b = a.second_region(passive).await;
    enroll(&a).await;
    introduce(&b).await;
    seed(&a, &b).await;
    (a, b)
}

/// Enrolls `c2`. The first endpoint of `c1` is dead, and the second is a follower if it has one.
pub async fn enroll(a: &World) {
    introduce(a).await;
    let descriptor = json!({ "region": "eu", "owners": ["ops"], "replicationEndpoints": ["c2-1:1"], "ticket": "T-1" });
    a.with(ADMIN, "PUT", "/meshkit/clusters/c2", Some(descriptor), &[FORWARD])
        .await
        .expect(200);
    let node = if a.nodes.len() > 1 { a.follower_number() } else { 1 };
    let id = || "c2".parse().unwrap();
    let enroll = EnrollCluster {
        id: id(),
        api_endpoints: vec!["c2-1:1".into()],
        active_endpoints: vec!["c1-0:1".into(), format!("c1-{node}:1")],
    };
    commit(a, enroll).await;
    commit(
        a,
        RecordProgress {
            id: id(),
            seeded: true,
            hold: None,
        },
    )
    .await;
}

/// Records the cluster's id in its state, as a starting node does.
async fn introduce(world: &World) {
    let (leader, endpoint) = (&world.leader().handle, raft::testing::endpoint(world.leader_number()));
    let facts = cluster::NodeFacts {
        api: endpoint.api,
        raft: endpoint.raft,
        version: "test".into(),
        feature_level: statemachine::FEATURE_LEVEL,
        incarnation: Default::default(),
    };
    let describe = cluster::Command::DescribeNode {
        stamp: Stamp::default(),
        cluster: world.cluster.clone(),
        node: leader.node(),
        facts,
    };
    leader.propose_cluster(describe, soon()).await.unwrap();
}

async fn commit(world: &World, command: impl Into<Command>) {
    let request = Request {
        origin: Origin::system("test", NodeId(1), 0),
        conditions: Default::default(),
        command: command.into(),
    };
    let answer = world.leader().handle.propose(request, soon()).await.unwrap().outcome;
    let statemachine::ApplyOutcome::Recorded(recorded) = &answer else {
        panic!("{answer:?}")
    };
    std::assert_matches!(recorded.unit.outcome, Outcome::Applied { .. }, "{answer:?}");
    settle(world).await;
}

/// Waits until every node has applied all committed entries.
async fn settle(world: &World) {
    for node in &world.nodes {
        node.handle.read(raft::Consistency::Linearizable, soon()).await.unwrap();
    }
}

async fn seed(from: &World, to: &World) {
    let mut backup = from.leader().handle.backup().await.unwrap();
    let mut seeder = to.leader().handle.seeder();
    while let Some(piece) = backup.next().await.unwrap() {
        seeder.push(&piece, soon()).await.unwrap();
    }
    seeder.finish(soon()).await.unwrap();
    settle(to).await;
}

pub async fn replicate(from: &World, to: &World) {
    let (source, target) = (from.leader().handle.view(), &to.leader().handle);
    let units = source
        .raw_units(target.view().position().revision.next(), 64, 1 << 20)
        .unwrap();
    let entries = units.into_iter().map(|raw| BatchItem::Unit {
        unit: raw.bytes.to_vec(),
        chain: raw.chain,
        digest: raw.digest,
    });
    let batch = Batch {
        level: statemachine::FEATURE_LEVEL,
        entries: entries.collect(),
    };
    target.propose_batch(batch, soon()).await.unwrap();
    assert_eq!(target.view().position(), source.position());
    settle(to).await;
}

async fn get(world: &World, path: &str, headers: &[(&str, &str)]) -> TestResponse {
    world.with(ADMIN, "GET", path, None, headers).await
}

async fn routing_of(world: &World) -> v1::Routing {
    let headers = MetadataMap::from_headers(get(world, "/meshkit/peers", &[("mesh-routing", "0")]).await.headers);
    v1::Routing::decode(headers.get_bin("mesh-routing-bin").unwrap().to_bytes().unwrap()).unwrap()
}

/// Sends a POST of the admin `alice` to the leader.
async fn post(world: &World, path: &str, body: &Value, headers: &[(&str, &str)]) -> TestResponse {
    post_as("alice", world, path, body, headers).await
}

async fn post_as(admin: &str, world: &World, path: &str, body: &Value, headers: &[(&str, &str)]) -> TestResponse {
    let mut request = world.request(ADMIN, "POST", path, Some(body.clone()), headers);
    let bearer = format!("Bearer {}", world.token_of(admin, ADMIN));
    request.headers_mut().insert("authorization", bearer.parse().unwrap());
    world.h1(world.leader_number(), None, request).await
}

async fn set(world: &World, name: &str, value: Value) -> TestResponse {
    let body = json!({ "settings": { name: value } });
    world
        .with(ADMIN, "PATCH", "/meshkit/config", Some(body), &[FORWARD])
        .await
}

fn peer(id: &str) -> Value {
    json!({ "id": id, "endpoints": ["h:1"] })
}
