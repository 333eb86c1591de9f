//! Fills a mesh and etcd as fast as possible.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};

use super::Plan;
use crate::{Error, Result, etcd, link::Link, load::Target, mesh::Mesh};

/// Number of concurrent writes, and of the connections that they share.
const CONCURRENCY: usize = 256;
const LINKS: usize = 16;

/// Registers the plan's peers, and patches them in turn until the plan's number of entries is reached.
pub(super) async fn mesh(mesh: &Mesh, plan: Plan) -> Result<()> {
    mesh.limit_peers(plan.peers).await?;
    mesh.register(plan.peers).await?;
    patch(mesh, plan.peers, plan.entries.saturating_sub(plan.peers)).await
}

/// Patches the registered peers in turn.
pub(super) async fn patch(mesh: &Mesh, peers: usize, patches: usize) -> Result<()> {
    let (tls, leader) = mesh.leader().await?;
    let links = open_links(&tls, &leader).await?;
    fill(&mesh.target()?, &links, peers, patches).await
}

/// Starts etcd next to a mesh, and writes one key for each of the plan's peers and entries.
pub(super) async fn etcd(mesh: &Mesh, plan: Plan) -> Result<etcd::Cluster> {
    let directory = mesh.processes().scratch().join("etcd");
    let cluster = etcd::Cluster::start(mesh.processes().programs(), &directory).await?;
    let (tls, leader) = cluster.leader().await?;
    let links = open_links(&tls, &leader).await?;
    let keys = plan.peers + plan.entries;
    fill(&etcd::Etcd, &links, keys, keys).await?;
    Ok(cluster)
}

async fn open_links(tls: &Arc<api_client::TlsConnect>, leader: &api_client::Endpoint) -> Result<Vec<Link>> {
    let mut links = Vec::new();
    for _ in 0..LINKS {
        links.push(Link::open(tls, leader).await?);
    }
    Ok(links)
}

/// Writes `writes` values of 256 bytes, over `keys` in turns.
async fn fill<T: Target>(target: &T, links: &[Link], keys: usize, writes: usize) -> Result<()> {
    let write = |(number, link): (usize, &Link)| {
        let (target, link) = (target.clone(), link.clone());
        async move {
            let value = format!("{number:016x}{}", "x".repeat(240));
            target
                .put(&link, number % keys, value)
                .await
                .map_err(|error| Error::Grpc {
                    doing: "filling".to_owned(),
                    error: Box::new(error),
                })
        }
    };
    futures::stream::iter((0..writes).zip(links.iter().cycle()).map(write))
        .buffer_unordered(CONCURRENCY)
        .try_for_each(|()| async { Ok(()) })
        .await
}
