//! Fills a new mesh to one size, and measures its costs.

use std::{
    fmt,
    time::{Duration, Instant},
};

use tokio::runtime::Runtime;

use crate::{
    Result,
    load::{self, Kind},
    mesh::Mesh,
    recover, shards,
    usage::Usage,
};

const CLIENTS: usize = 64;
const WARMUP: Duration = Duration::from_secs(1);

/// The records of a mesh.
#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    pub peers: usize,
    pub namespaces: usize,
    /// Shards of each namespace.
    pub namespace_shards: u32,
}

impl Size {
    pub fn shards(self) -> usize {
        self.namespaces * self.namespace_shards as usize
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} peers and {} shards", self.peers, self.shards())
    }
}

/// The costs of a mesh at one size.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    pub fill_s: f64,
    /// CPU time of all three nodes per label patch.
    pub write_cpu_us: f64,
    /// Median latency of a label patch.
    pub write_latency_ms: f64,
    /// Resident memory of all three nodes after the fill.
    pub memory_mib: f64,
    /// Time from the restart of a killed follower until it has caught up.
    pub restart_s: f64,
    pub failed_writes: u64,
}

pub(super) fn measure(runtime: &Runtime, size: Size, seconds: u64) -> Result<Cost> {
    let mut mesh = Mesh::start()?;
    let fill_time = runtime.block_on(fill(&mesh, size))?;
    // Read before the load, whose memory depends on the write rate and not on the size.
    let rss_bytes = Usage::of(&mesh.pids())?.rss_bytes;
    let plan = load::Plan {
        kind: Kind::Put,
        clients: CLIENTS,
        keys: size.peers,
        warmup: WARMUP,
        window: Duration::from_secs(seconds),
    };
    let leader = runtime.block_on(mesh.leader())?;
    let writes = runtime.block_on(load::measure(&mesh.target()?, &leader, &mesh.pids(), plan))?;
    let follower = runtime.block_on(recover::follower(&mesh))?;
    let restart_time = recover::restart_and_catch_up(runtime, &mut mesh, follower, false)?;
    Ok(Cost {
        fill_s: fill_time.as_secs_f64(),
        write_cpu_us: writes.cpu_us,
        write_latency_ms: writes.p50_us as f64 / 1e3,
        memory_mib: rss_bytes as f64 / f64::from(1 << 20),
        restart_s: restart_time.as_secs_f64(),
        failed_writes: writes.errors,
    })
}

/// Returns the time to create the records that grow: the shards if there are any, otherwise the peers.
async fn fill(mesh: &Mesh, size: Size) -> Result<Duration> {
    mesh.limit_peers(size.peers).await?;
    let start = Instant::now();
    mesh.register(size.peers).await?;
    if size.namespaces == 0 {
        return Ok(start.elapsed());
    }
    mesh.set_limit("limits.namespaces", size.namespaces).await?;
    mesh.set_limit("limits.shards", size.shards()).await?;
    let start = Instant::now();
    shards::create_namespaces(mesh, size.namespaces, size.namespace_shards).await?;
    Ok(start.elapsed())
}
