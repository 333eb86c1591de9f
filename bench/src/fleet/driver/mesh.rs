//! The driver's steps on a mesh.

use std::{collections::BTreeSet, process::Command};

use api_client::{
    Client, Endpoint,
    watch::{Event, WatchPeers},
};
use proto::v1::{
    CreateNamespaceRequest, WatchPeersRequest, audit_record::record::Record, peer::Health, watch_message::Message,
};
use tokio::{sync::watch, time::sleep};

use super::{POLL_INTERVAL, Side, metrics::Metrics};
use crate::{
    Error, Result,
    compare::failover::Members,
    fleet::terms::{PATIENCE, SHARDS_PER_MEMBER, namespace, within},
    mesh::Mesh,
    service::{call_error, new_client},
};

pub(crate) struct MeshSide {
    admin: Client,
    transport: String,
    health: watch::Receiver<PeerHealth>,
    /// The last metrics of the killed nodes.
    killed_metrics: Metrics,
    pub mesh: Mesh,
}

/// The peers that were ever alive, and those that were ever dead.
#[derive(Default)]
struct PeerHealth {
    alive: BTreeSet<String>,
    dead: BTreeSet<String>,
}

impl MeshSide {
    /// Starts three nodes with default settings. The workers will use `transport`.
    pub async fn start(transport: &str) -> Result<Self> {
        let mesh = Mesh::start()?;
        let admin = new_client(mesh.processes())?;
        let (sender, health) = watch::channel(PeerHealth::default());
        let mut peers = admin.watch::<WatchPeers>(WatchPeersRequest::default());
        peers.next().await.map_err(call_error("watching the peers"))?;
        tokio::spawn(async move {
            while let Ok(event) = peers.next().await
                && !sender.is_closed()
            {
                if let Event::Message { message, .. } = event
                    && let Some(Message::Unit(unit)) = message.message
                {
                    let records = unit.changes.into_iter().filter_map(|change| change.after?.record);
                    sender.send_modify(|health| records.for_each(|record| health.record(record)));
                }
            }
        });
        Ok(Self {
            admin,
            transport: transport.to_owned(),
            health,
            killed_metrics: Metrics::default(),
            mesh,
        })
    }

    /// Returns the sum of the metrics of these nodes, and of all killed ones.
    pub async fn metrics(&self, nodes: &[u64]) -> Result<Metrics> {
        let mut metrics = self.killed_metrics.clone();
        for node in nodes {
            metrics.add(&self.mesh.metrics(*node).await?);
        }
        Ok(metrics)
    }

    async fn create_namespace(&self, service: &str, id: String, shards: usize) -> Result<()> {
        let request = CreateNamespaceRequest {
            id,
            service: service.to_owned(),
            shards: shards as u32,
            ..Default::default()
        };
        let created = self.admin.create_namespace(request).await;
        created.map(drop).map_err(call_error("creating a namespace"))
    }
}

impl PeerHealth {
    fn record(&mut self, record: Record) {
        match record {
            Record::Peer(peer) if peer.health() == Health::Alive => self.alive.insert(peer.id),
            Record::Peer(peer) if peer.health() == Health::Dead => self.dead.insert(peer.id),
            _ => false,
        };
    }
}

impl Side for MeshSide {
    const NAME: &str = "mesh";

    fn servers(&mut self) -> &mut impl Members {
        &mut self.mesh
    }

    fn pids(&self) -> Vec<u32> {
        self.mesh.pids()
    }

    fn configure(&self, worker: &mut Command, service: &str, is_killable: bool) -> Result<()> {
        let processes = self.mesh.processes();
        if is_killable {
            worker.arg("--run-dir").arg(processes.scratch().join("run"));
        }
        worker
            .env_clear()
            .env("PATH", processes.programs().search_path())
            .env("MESH_CONTEXT", processes.context("read"))
            .env("MESH_TOKEN", processes.service_token(service)?)
            .env("MESH_TRANSPORT", &self.transport);
        Ok(())
    }

    /// A service needs a namespace before its first join. The real one comes later, so that all members get shards.
    async fn open_service(&mut self, service: &str) -> Result<()> {
        self.create_namespace(service, service.to_owned(), 1).await
    }

    async fn create_shards(&mut self, service: &str, members: usize) -> Result<()> {
        let prefix = format!("{service}-");
        let count_alive = || {
            self.health
                .borrow()
                .alive
                .iter()
                .filter(|name| name.starts_with(&prefix))
                .count()
        };
        within(PATIENCE, &format!("the members of {service} to be alive"), async {
            while count_alive() < members {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        })
        .await?;
        self.create_namespace(service, namespace(service), members * SHARDS_PER_MEMBER)
            .await
    }

    fn deaths(&mut self) -> Result<BTreeSet<String>> {
        let ended = |_| Error::Invalid("cannot count deaths: the watch of the peers has failed".to_owned());
        self.health.has_changed().map_err(ended)?;
        Ok(self.health.borrow().dead.clone())
    }

    async fn before_kill(&mut self, server: &Endpoint) -> Result<()> {
        self.killed_metrics = self.metrics(&[self.mesh.node_at(server)?]).await?;
        Ok(())
    }
}
