//! The CPU time of a write, with and without one shard watch per member.
//!
//! The peers are registered and send no heartbeats, so no cost has to be subtracted. All watches are on the leader.
//! Rounds with and without them alternate, because the machine's speed drifts.

use std::time::Duration;

use proto::v1::{WatchMessage, WatchShardsRequest};
use tokio::task::JoinHandle;

use super::{driver::MeshSide, parts::Run, terms::SHARDS_PER_MEMBER};
use crate::{
    Error, Result,
    link::Link,
    load::{self, Kind},
    mesh::{Mesh, MeshTarget, peer_id},
    shards::create_namespaces,
    watchers::{open_all, watch_error},
};

const CLIENTS: usize = 64;
const WATCHES_PER_CONNECTION: usize = 100;
const NAMESPACE_SHARDS: usize = 1_000;

pub(super) async fn measure(members: usize, round_count: usize, run: &mut Run<'_>) -> Result<()> {
    let mesh = Mesh::start()?;
    mesh.register(members).await?;
    let namespaces = (members * SHARDS_PER_MEMBER).div_ceil(NAMESPACE_SHARDS);
    create_namespaces(&mesh, namespaces, NAMESPACE_SHARDS as u32).await?;
    let (target, leader) = (mesh.target()?, mesh.leader().await?);
    let plan = load::Plan {
        kind: Kind::Put,
        clients: CLIENTS,
        keys: members,
        warmup: Duration::from_secs(1),
        window: run.window,
    };
    let connections = members.div_ceil(WATCHES_PER_CONNECTION);
    let mut rounds = Vec::new();
    for _ in 0..round_count {
        let alone = load::measure(&target, &leader, &mesh.pids(), plan).await?;
        let open = |link, number| watch(link, &target, number % members);
        let watches = open_all(WATCHES_PER_CONNECTION, connections, &leader.0, &leader.1, open).await?;
        let beside = load::measure(&target, &leader, &mesh.pids(), plan).await?;
        if let Some(error) = alone.last_error.or(beside.last_error) {
            return Err(Error::Invalid(format!(
                "cannot measure writes: one failed with {error}"
            )));
        }
        if watches.iter().any(JoinHandle::is_finished) {
            return Err(Error::Invalid("cannot measure writes: a watch has ended".to_owned()));
        }
        watches.iter().for_each(JoinHandle::abort);
        (run.progress)(&format!(
            "mesh: a write takes {:.0} µs alone, and {:.0} µs beside the watches",
            alone.cpu_us, beside.cpu_us
        ));
        rounds.push((beside.cpu_us / alone.cpu_us, alone.cpu_us, beside.cpu_us));
    }
    rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (_, alone_us, beside_us) = rounds[round_count / 2];
    let watches = connections * WATCHES_PER_CONNECTION;
    let figure =
        format!("CPU per write beside {watches} member watches, to that without; median of {round_count} rounds");
    run.check_growth::<MeshSide>(&figure, beside_us, alone_us);
    Ok(())
}

async fn watch(link: Link, target: &MeshTarget, member: usize) -> Result<JoinHandle<()>> {
    let request = target.request(WatchShardsRequest {
        peer: peer_id(member),
        snapshot: true,
        ..Default::default()
    });
    let opening = link.streaming::<_, WatchMessage>("/meshkit.v1.WatchService/WatchShards", request);
    let mut messages = opening.await.map_err(watch_error)?;
    messages.message().await.map_err(watch_error)?;
    Ok(tokio::spawn(async move {
        while let Ok(Some(_)) = messages.message().await {}
    }))
}
