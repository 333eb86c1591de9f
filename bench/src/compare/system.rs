//! One of the two systems of a comparison: etcd, or a mesh of any build.

use std::{path::Path, process::Command, time::Duration};

use harness::Programs;

use super::{cli, failover};
use crate::{
    Error, Result,
    etcd::{self, Etcd},
    link::Link,
    load::{self, Sample, Target},
    mesh::Mesh,
};

/// Maximum number of repeats of a measurement in which calls failed, for example after a leader change.
const REPEATS_MAX: u32 = 2;

/// Three running servers. Dropping it kills them.
pub(super) enum System {
    Etcd(Box<etcd::Cluster>),
    Mesh(Box<Mesh>),
}

impl System {
    pub(super) async fn start_etcd(directory: &Path) -> Result<Self> {
        let cluster = etcd::Cluster::start(&Programs::find()?, directory).await?;
        Ok(Self::Etcd(Box::new(cluster)))
    }

    /// Starts a mesh, and registers one peer for each key.
    pub(super) async fn start_mesh(programs: Programs, keys: usize) -> Result<Self> {
        let mesh = Mesh::start_from(programs)?;
        mesh.register(keys).await?;
        Ok(Self::Mesh(Box::new(mesh)))
    }

    /// Returns the server's name and version.
    pub(super) fn version(&self) -> String {
        match self {
            Self::Etcd(cluster) => format!("etcd {}", cluster.version()),
            Self::Mesh(mesh) => mesh.processes().programs().node(["--version"]).stdout.trim().to_owned(),
        }
    }

    /// Writes every key once, so that reads find a value.
    pub(super) async fn fill(&self, keys: usize) -> Result<()> {
        match self {
            Self::Etcd(cluster) => {
                let (tls, leader) = cluster.leader().await?;
                fill(&Etcd, &Link::open(&tls, &leader).await?, keys).await
            }
            Self::Mesh(mesh) => {
                let (tls, leader) = mesh.leader().await?;
                fill(&mesh.target()?, &Link::open(&tls, &leader).await?, keys).await
            }
        }
    }

    /// Takes one measurement, and repeats it if calls failed.
    pub(super) async fn sample(&self, load: load::Plan) -> Result<Sample> {
        for _ in 0..REPEATS_MAX {
            let sample = self.sample_once(load).await?;
            if sample.errors == 0 {
                return Ok(sample);
            }
        }
        self.sample_once(load).await
    }

    async fn sample_once(&self, load: load::Plan) -> Result<Sample> {
        match self {
            Self::Etcd(cluster) => load::measure(&Etcd, &cluster.leader().await?, &cluster.pids(), load).await,
            Self::Mesh(mesh) => load::measure(&mesh.target()?, &mesh.leader().await?, &mesh.pids(), load).await,
        }
    }

    /// Kills the leader, and returns the time until the first acknowledged write.
    pub(super) async fn kill_leader(&mut self) -> Result<Duration> {
        match self {
            Self::Etcd(cluster) => failover::measure(&mut **cluster, &Etcd).await,
            Self::Mesh(mesh) => {
                let target = mesh.target()?;
                failover::measure(&mut **mesh, &target).await
            }
        }
    }

    /// Returns the command line that reads one key, or `None` if `etcdctl` is not installed.
    pub(super) fn read_command(&self) -> Option<Command> {
        match self {
            Self::Etcd(cluster) => cli::has_etcdctl(cluster).then(|| cli::etcdctl_command(cluster)),
            Self::Mesh(mesh) => Some(cli::mesh_command(mesh)),
        }
    }
}

async fn fill(target: &impl Target, link: &Link, keys: usize) -> Result<()> {
    for key in 0..keys {
        let written = target.put(link, key, "x".repeat(256)).await;
        written.map_err(|error| Error::Grpc {
            doing: "writing the first values".to_owned(),
            error: Box::new(error),
        })?;
    }
    Ok(())
}
