//! Measures a node's recovery time and memory: restart, log replay, and rebuild from a snapshot.
//!
//! It fills a mesh, compares its memory with etcd's, then kills and restarts a follower. Recovery time runs from the
//! process start until the node has a vote and every revision that existed at the kill. Each part can be measured
//! alone.

mod fill;
mod report;
mod why;

use std::{
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use harness::Options;
use tokio::runtime::Runtime;

pub use self::report::{Memory, RebuildResult, Report};
use crate::{Error, Result, load::BackgroundWriters, mesh::Mesh, usage::Usage};

/// Timeout for a node's recovery.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval at which a recovering node is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for one poll. With a longer one, the client would enter a long backoff.
const POLL_TIMEOUT: Duration = Duration::from_millis(300);
/// Idle time before memory is measured at rest.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// Number of writers during a rebuild, and the duration of their baseline measurement.
const WRITERS: usize = 64;
const BASELINE_WINDOW: Duration = Duration::from_secs(5);
/// Minimum duration of the rate measurement during the rebuild.
const REBUILD_WINDOW_MIN: Duration = Duration::from_secs(2);

/// A part of the measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// Memory of the nodes, compared with etcd's.
    Memory,
    /// Restart of a node whose state is flushed.
    Restart,
    /// Restart of a node that must replay its whole log. It uses a separate mesh that never flushes.
    Replay,
    /// Rebuild of a wiped node from a snapshot, under write load.
    Rebuild,
    /// Time of `mesh why`. It uses a separate mesh, whose keys move and split during the fill.
    Why,
}

impl Part {
    /// All parts.
    pub const ALL: [Self; 5] = [Self::Memory, Self::Restart, Self::Replay, Self::Rebuild, Self::Why];
}

impl std::fmt::Display for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Memory => "memory",
            Self::Restart => "restart",
            Self::Replay => "replay",
            Self::Rebuild => "rebuild",
            Self::Why => "why",
        })
    }
}

/// The size of the data set.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// Peers.
    pub peers: usize,
    /// Entries of the log and of the audit trail, registrations included.
    pub entries: usize,
    /// If true, etcd is filled with as many keys to compare memory.
    pub etcd: bool,
}

/// Measures `parts`, with these variables in the nodes' environment.
///
/// # Errors
/// The mesh cannot be started or filled, or a node does not recover.
pub fn run(
    plan: Plan,
    parts: &[Part],
    environment: &[(String, String)],
    mut progress: impl FnMut(String),
) -> Result<Report> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(Error::Runtime)?;
    let mut report = Report::new(plan);
    if parts.contains(&Part::Replay) {
        progress("filling a mesh that flushes nothing".to_owned());
        report.replay = Some(measure_replay(&runtime, plan, environment)?);
    }
    if parts.contains(&Part::Why) {
        progress("filling a mesh while keys move and split".to_owned());
        // A node reads only its own history, and a single one fills faster.
        let mesh = Mesh::start_with(Options {
            nodes: 1,
            environment: environment.to_vec(),
        })?;
        report.why = runtime.block_on(why::measure(&mesh, plan))?;
    }
    if parts.iter().all(|part| matches!(part, Part::Replay | Part::Why)) {
        return Ok(report);
    }
    progress("filling a mesh".to_owned());
    let mut mesh = Mesh::start_with(Options {
        environment: environment.to_vec(),
        ..Options::default()
    })?;
    let started = Instant::now();
    runtime.block_on(fill::mesh(&mesh, plan))?;
    report.fill_time = Some(started.elapsed());
    if parts.contains(&Part::Memory) {
        report.mesh = Some(measure_memory(&mesh.pids(), &mut progress)?);
        if plan.etcd {
            progress("filling etcd".to_owned());
            let etcd = runtime.block_on(fill::etcd(&mesh, plan))?;
            report.etcd = Some(measure_memory(&etcd.pids(), &mut progress)?);
        }
    }
    let follower = runtime.block_on(follower(&mesh))?;
    if parts.contains(&Part::Restart) {
        progress(format!("restarting node {follower}"));
        report.restart = Some(restart_and_catch_up(&runtime, &mut mesh, follower, false)?);
    }
    if parts.contains(&Part::Rebuild) {
        progress(format!("rebuilding node {follower} under load"));
        report.rebuilt = Some(measure_rebuild(&runtime, &mut mesh, follower, plan)?);
    }
    Ok(report)
}

fn measure_memory(pids: &[u32], progress: &mut impl FnMut(String)) -> Result<Memory> {
    let loaded = Usage::of(pids)?.rss_bytes;
    progress(format!(
        "{} MiB now; idling for {} s",
        loaded >> 20,
        IDLE_TIME.as_secs()
    ));
    std::thread::sleep(IDLE_TIME);
    let rested = Usage::of(pids)?.rss_bytes;
    Ok(Memory { loaded, idle: rested })
}

/// Measures the restart of a node that never flushed its state store, and so must replay its whole log.
fn measure_replay(runtime: &Runtime, plan: Plan, environment: &[(String, String)]) -> Result<Duration> {
    let no_flush = [
        ("MESHKIT_STORAGE__STATE_FLUSH_BYTES", "4294967296"),
        ("MESHKIT_STORAGE__STATE_FLUSH_INTERVAL_MS", "3600000"),
        // RocksDB would flush a full memtable by itself.
        ("MESHKIT_STORAGE__MEMTABLE_BYTES", "4294967296"),
        ("MESHKIT_RAFT__SNAPSHOT_ENTRIES", "100000000"),
    ];
    let no_flush = no_flush.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut mesh = Mesh::start_with(Options {
        environment: environment.iter().cloned().chain(no_flush).collect(),
        ..Options::default()
    })?;
    runtime.block_on(fill::mesh(&mesh, plan))?;
    let follower = runtime.block_on(follower(&mesh))?;
    restart_and_catch_up(runtime, &mut mesh, follower, false)
}

/// Kills and restarts a node. Returns the time until it has caught up with the revision at the kill.
pub(crate) fn restart_and_catch_up(runtime: &Runtime, mesh: &mut Mesh, node: u64, wipe: bool) -> Result<Duration> {
    let data = PathBuf::from(&mesh.processes().node(node)?.data);
    let leader = runtime.block_on(mesh.leader())?.1;
    let target = runtime.block_on(mesh.revision(&leader, Duration::from_secs(5)))?;
    mesh.processes_mut().kill(node)?;
    if wipe {
        fs::remove_dir_all(&data).map_err(|error| Error::File { path: data, error })?;
    }
    let started = Instant::now();
    mesh.processes_mut().restart(node)?;
    let endpoint = mesh.endpoint(node)?;
    // The node does not respond at first, which is not an error. Polling must be cheap, because writes are being
    // measured.
    while runtime.block_on(mesh.revision(&endpoint, POLL_TIMEOUT)).ok().flatten() < target {
        if started.elapsed() > RECOVERY_TIMEOUT {
            return Err(Error::Timeout {
                what: format!("node {node} to catch up"),
                seconds: RECOVERY_TIMEOUT.as_secs(),
            });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(started.elapsed())
}

/// Measures the rebuild of a wiped node, and the write rate before and during it.
fn measure_rebuild(runtime: &Runtime, mesh: &mut Mesh, node: u64, plan: Plan) -> Result<RebuildResult> {
    let target = mesh.target()?;
    let leader = runtime.block_on(mesh.leader())?;
    let writers = runtime.block_on(BackgroundWriters::start(&target, &leader, WRITERS, plan.peers))?;
    std::thread::sleep(Duration::from_secs(1));
    let rate = |from: (u64, Instant), to: (u64, Instant)| {
        let writes = u32::try_from(to.0 - from.0).unwrap_or(u32::MAX);
        f64::from(writes) / to.1.duration_since(from.1).as_secs_f64().max(1e-3)
    };
    let now = || (writers.acknowledged(), Instant::now());
    let first = now();
    std::thread::sleep(BASELINE_WINDOW);
    let second = now();
    let took = restart_and_catch_up(runtime, mesh, node, true)?;
    std::thread::sleep(REBUILD_WINDOW_MIN.saturating_sub(second.1.elapsed()));
    let third = now();
    let errors = runtime.block_on(writers.stop());
    Ok(RebuildResult {
        duration: took,
        rate_before: rate(first, second),
        rate_during: rate(second, third),
        errors,
    })
}

pub(crate) async fn follower(mesh: &Mesh) -> Result<u64> {
    let (_, leader) = mesh.leader().await?;
    let leader = leader.to_string();
    let mut nodes = mesh
        .processes()
        .info()
        .clusters
        .iter()
        .flat_map(|cluster| &cluster.nodes);
    let found = nodes.find(|node| node.api.trim_end_matches('/') != leader.trim_end_matches('/'));
    found
        .map(|node| node.id)
        .ok_or_else(|| Error::Invalid("cannot pick a follower: the mesh has none".to_owned()))
}
