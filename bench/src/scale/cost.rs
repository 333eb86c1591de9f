//! Fills new meshes to two sizes, and measures their costs.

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
    table::median,
    usage::Usage,
};

const CLIENTS: usize = 64;
/// The number of write samples at each size. Their median counts.
const ROUNDS: usize = 3;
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

/// A filled mesh, and its write samples so far.
struct Filled {
    mesh: Mesh,
    size: Size,
    fill_time: Duration,
    rss_bytes: u64,
    writes: Vec<load::Sample>,
}

/// Measures a mesh of each size. Their writes take turns, because the machine's speed drifts during a long fill.
pub(super) fn measure(runtime: &Runtime, sizes: [Size; 2], seconds: u64, progress: impl Fn(&str)) -> Result<[Cost; 2]> {
    let start = |size| {
        progress(&format!("filling {size}"));
        runtime.block_on(Filled::new(Mesh::start()?, size))
    };
    let mut meshes = [start(sizes[0])?, start(sizes[1])?];
    progress("measuring writes");
    for _ in 0..ROUNDS {
        for filled in &mut meshes {
            runtime.block_on(filled.measure_writes(seconds))?;
        }
    }
    let [base, large] = meshes;
    Ok([base.finish(runtime)?, large.finish(runtime)?])
}

impl Filled {
    async fn new(mesh: Mesh, size: Size) -> Result<Self> {
        Ok(Self {
            fill_time: fill(&mesh, size).await?,
            // Read before the load, whose memory depends on the write rate and not on the size.
            rss_bytes: Usage::of(&mesh.pids())?.rss_bytes,
            writes: Vec::new(),
            mesh,
            size,
        })
    }

    async fn measure_writes(&mut self, seconds: u64) -> Result<()> {
        let plan = load::Plan {
            kind: Kind::Put,
            clients: CLIENTS,
            keys: self.size.peers,
            warmup: WARMUP,
            window: Duration::from_secs(seconds),
        };
        let (target, leader) = (self.mesh.target()?, self.mesh.leader().await?);
        let sample = load::measure(&target, &leader, &self.mesh.pids(), plan).await?;
        self.writes.push(sample);
        Ok(())
    }

    /// Restarts a follower, and stops the mesh.
    fn finish(mut self, runtime: &Runtime) -> Result<Cost> {
        let follower = runtime.block_on(recover::follower(&self.mesh))?;
        let restart_time = recover::restart_and_catch_up(runtime, &mut self.mesh, follower, false)?;
        let middle = |figure: fn(&load::Sample) -> f64| median(self.writes.iter().map(figure)).unwrap_or_default();
        Ok(Cost {
            fill_s: self.fill_time.as_secs_f64(),
            write_cpu_us: middle(|writes| writes.cpu_us),
            write_latency_ms: middle(|writes| writes.p50_us as f64 / 1e3),
            memory_mib: self.rss_bytes as f64 / f64::from(1 << 20),
            restart_s: restart_time.as_secs_f64(),
            failed_writes: self.writes.iter().map(|writes| writes.errors).sum(),
        })
    }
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
