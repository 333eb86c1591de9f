//! The driver's steps on etcd.

use std::{collections::BTreeSet, process::Command, sync::Arc};

use harness::Programs;
use tempfile::TempDir;
use tokio::{sync::watch, task::JoinSet};

use super::{
    Side,
    assigner::{Departures, assign},
};
use crate::{
    Error, Result,
    compare::failover::Members,
    etcd::Cluster,
    fleet::{clients::Servers, terms::SHARDS_PER_MEMBER},
};

pub(crate) struct EtcdSide {
    /// One assigner per service. Each ends only with an error.
    assigners: JoinSet<Result<()>>,
    departures: watch::Sender<Departures>,
    servers: Arc<Servers>,
    pub cluster: Cluster,
    _directory: TempDir,
}

impl EtcdSide {
    pub async fn start() -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("meshkit-etcd-").tempdir()?;
        let cluster = Cluster::start(&Programs::find()?, directory.path()).await?;
        Ok(Self {
            assigners: JoinSet::new(),
            departures: watch::Sender::default(),
            servers: Servers::new(cluster.ca_file(), cluster.endpoints().to_vec())?,
            cluster,
            _directory: directory,
        })
    }
}

impl Side for EtcdSide {
    const NAME: &str = "etcd";

    fn servers(&mut self) -> &mut impl Members {
        &mut self.cluster
    }

    fn pids(&self) -> Vec<u32> {
        self.cluster.pids()
    }

    fn configure(&self, worker: &mut Command, _: &str, _: bool) -> Result<()> {
        worker.arg("--etcd-ca").arg(self.cluster.ca_file());
        worker.args(
            self.cluster
                .endpoints()
                .iter()
                .map(|endpoint| format!("--etcd-endpoint={endpoint}")),
        );
        Ok(())
    }

    async fn open_service(&mut self, _: &str) -> Result<()> {
        Ok(())
    }

    async fn create_shards(&mut self, service: &str, members: usize) -> Result<()> {
        let (servers, departures) = (Arc::clone(&self.servers), self.departures.clone());
        self.assigners.spawn(assign(
            servers,
            service.to_owned(),
            members * SHARDS_PER_MEMBER,
            departures,
        ));
        Ok(())
    }

    fn deaths(&mut self) -> Result<BTreeSet<String>> {
        if let Some(ended) = self.assigners.try_join_next() {
            return Err(Error::Invalid(format!(
                "cannot count deaths: an assigner has ended: {ended:?}"
            )));
        }
        Ok(self.departures.borrow().keys().cloned().collect())
    }

    fn last_expiry_us(&self, member: &str) -> Option<u64> {
        self.departures.borrow().get(member).copied()
    }
}
