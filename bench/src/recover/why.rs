//! Times `ExplainKey` on a long history, for a key that moves and for one whose shard splits and merges.

use std::time::{Duration, Instant, SystemTime};

use api_client::Client;
use proto::v1::{
    CreateNamespaceRequest, ExplainKeyRequest, LocateShardRequest, MergeShardsRequest, MoveShardRequest,
    SplitShardRequest,
};

use super::{Plan, fill};
use crate::{
    Error, Result,
    mesh::{Mesh, peer_id},
    shards::{create_namespaces, namespace},
};

const KEY: &str = "customer-17";
const ELASTIC: &str = "elastic";
/// The fill pauses this many times.
const ROUNDS: usize = 50;
/// The number of moves, of splits and of merges in each pause.
const CHANGES: usize = 10;

/// Fills the mesh, and returns the description and the time of each query. None is repeated, because caches would hide its cost.
pub(super) async fn measure(mesh: &Mesh, plan: Plan) -> Result<Vec<(String, Duration)>> {
    let (client, fixed) = (mesh.client(), namespace(0));
    let failed = |doing: &'static str| {
        move |error| Error::Call {
            doing: doing.to_owned(),
            error,
        }
    };
    let request = CreateNamespaceRequest {
        id: ELASTIC.to_owned(),
        service: ELASTIC.to_owned(),
        elastic: Some(Default::default()),
        ..Default::default()
    };
    client
        .create_namespace(request)
        .await
        .map_err(failed("creating a namespace"))?;
    mesh.limit_peers(plan.peers).await?;
    mesh.register(plan.peers).await?;
    create_namespaces(mesh, 1, 1_024).await?;
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        for _ in 0..CHANGES {
            change_keys(client, &fixed).await.map_err(failed("changing the keys"))?;
        }
        times.push(SystemTime::now());
        fill::patch(mesh, plan.peers, plan.entries.saturating_sub(plan.peers) / ROUNDS).await?;
    }
    let mut results = Vec::new();
    for (when, at) in [
        ("start", times[0]),
        ("middle", times[ROUNDS / 2]),
        ("end", SystemTime::now()),
    ] {
        for (namespace, kind) in [(fixed.as_str(), "moves"), (ELASTIC, "splits and merges")] {
            let request = ExplainKeyRequest {
                namespace: namespace.to_owned(),
                key: KEY.to_owned(),
                at: Some(at.into()),
                ..Default::default()
            };
            let started = Instant::now();
            let timeline = client
                .explain_key(request)
                .await
                .map_err(failed("explaining a key"))?
                .message;
            let count = timeline.changes.len();
            results.push((
                format!("`why` at the {when} of the history, with {count} {kind}"),
                started.elapsed(),
            ));
            if count < CHANGES {
                return Err(Error::Invalid(format!("the timeline lacks changes: {timeline:?}")));
            }
        }
    }
    Ok(results)
}

/// Moves the key of the fixed namespace. Splits its shard in the elastic one, and merges the halves.
async fn change_keys(client: &Client, fixed: &str) -> std::result::Result<(), api_client::Error> {
    let locate = |namespace: &str| {
        client.locate_shard(LocateShardRequest {
            namespace: namespace.to_owned(),
            key: KEY.to_owned(),
        })
    };
    let shard = locate(fixed).await?.message;
    let request = MoveShardRequest {
        to: peer_id(usize::from(shard.owner == peer_id(0))),
        namespace: shard.namespace,
        shard: shard.shard,
        ..Default::default()
    };
    client.move_shard(request).await?;
    let request = SplitShardRequest {
        namespace: ELASTIC.to_owned(),
        shard: locate(ELASTIC).await?.message.shard,
        ..Default::default()
    };
    let halves = client.split_shard(request).await?.message.shards;
    let request = MergeShardsRequest {
        namespace: ELASTIC.to_owned(),
        shard: halves[0].shard,
        other: halves[1].shard,
        ..Default::default()
    };
    client.merge_shards(request).await.map(drop)
}
