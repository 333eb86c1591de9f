//! Measures the mesh and etcd alternately.

mod cli;
pub(crate) mod failover;

use std::{sync::Arc, time::Duration};

use api_client::{Endpoint, TlsConnect};
use tokio::runtime::Runtime;

use crate::{
    Error, Result,
    etcd::{self, Etcd},
    load::{self, Kind, Sample},
    mesh::{Mesh, MeshTarget},
    table::{Machine, Report, Row, Times},
    usage,
};

/// Maximum number of repeats of a measurement in which calls failed, for example after a leader change.
const REPEATS_MAX: u32 = 2;

/// The systems to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Sides {
    /// Both, alternately.
    #[default]
    Both,
    /// Only etcd.
    Etcd,
    /// Only the mesh, for profiling it.
    Mesh,
}

/// The parameters of a comparison.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Loads, in order.
    pub kinds: Vec<Kind>,
    /// Numbers of clients, in order.
    pub clients: Vec<usize>,
    /// Number of etcd keys, and of peers.
    pub keys: usize,
    /// Number of measurements of each side at each load.
    pub rounds: u32,
    /// Warm-up time before each measurement.
    pub warmup: Duration,
    /// Duration of each measurement.
    pub window: Duration,
    /// The systems to measure.
    pub sides: Sides,
    /// Leader kills on each side. 0 leaves the failover out.
    pub kills: u32,
    /// Runs of each side's command-line client. 0 leaves them out.
    pub cli_runs: u32,
}

struct Running {
    mesh: Mesh,
    patches: MeshTarget,
    etcd: Option<etcd::Cluster>,
}

/// Runs the comparison. Calls `progress` with a line after each measurement.
///
/// # Errors
/// A side cannot be started, or calls keep failing.
pub fn run(plan: &Plan, mut progress: impl FnMut(String)) -> Result<Report> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(Error::Runtime)?;
    // etcd uses the mesh's scratch directory, so that both are on one disk.
    let mesh = Mesh::start()?;
    let scratch = mesh.processes().scratch().to_owned();
    let syncs_per_second = usage::syncs_per_second(&scratch)?;
    let etcd = match plan.sides {
        Sides::Both | Sides::Etcd => {
            Some(runtime.block_on(etcd::Cluster::start(mesh.processes().programs(), &scratch.join("etcd")))?)
        }
        Sides::Mesh => None,
    };
    runtime.block_on(mesh.register(plan.keys))?;
    let mut running = Running {
        patches: mesh.target()?,
        mesh,
        etcd,
    };
    let mut rows = Vec::new();
    if plan.kinds.contains(&Kind::Get) || plan.cli_runs > 0 {
        fill(&runtime, &running, plan)?;
    }
    for kind in &plan.kinds {
        for clients in &plan.clients {
            let load = load::Plan {
                kind: *kind,
                clients: *clients,
                keys: plan.keys,
                warmup: plan.warmup,
                window: plan.window,
            };
            rows.push(row(&runtime, &running, plan, load, &mut progress)?);
        }
    }
    let measured_mesh = (plan.sides != Sides::Etcd).then_some(&running.mesh);
    let cli = cli::measure(measured_mesh, running.etcd.as_ref(), plan.cli_runs)?;
    // The kills come last, because a restarted member has cold caches.
    let failover = runtime.block_on(kill_leaders(&mut running, plan, &mut progress))?;
    Ok(Report {
        machine: Machine {
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            syncs_per_second,
            etcd: running.etcd.as_ref().map(|etcd| etcd.version().to_owned()),
        },
        keys: plan.keys,
        rounds: plan.rounds,
        warmup: plan.warmup,
        window: plan.window,
        rows,
        profile: usage::profile()?,
        failover,
        cli,
    })
}

/// Kills the leader of each side in turns.
async fn kill_leaders(running: &mut Running, plan: &Plan, progress: &mut impl FnMut(String)) -> Result<Times> {
    let mut times = Times::default();
    for kill in 1..=plan.kills {
        if let Some(etcd) = &mut running.etcd {
            let outage = failover::measure(etcd, &Etcd).await?;
            progress(format!("Leader kill {kill}, Etcd: {} ms", outage.as_millis()));
            times.etcd.push(outage);
        }
        if plan.sides != Sides::Etcd {
            let outage = failover::measure(&mut running.mesh, &running.patches).await?;
            progress(format!("Leader kill {kill}, Mesh: {} ms", outage.as_millis()));
            times.mesh.push(outage);
        }
    }
    Ok(times)
}

fn row(
    runtime: &Runtime,
    running: &Running,
    plan: &Plan,
    load: load::Plan,
    progress: &mut impl FnMut(String),
) -> Result<Row> {
    let mut row = Row {
        kind: load.kind,
        clients: load.clients,
        etcd: Vec::new(),
        mesh: Vec::new(),
    };
    for round in 0..plan.rounds {
        // Alternate the order, because one side's dirty pages and compaction slow down the next.
        let mut sides = [Sides::Etcd, Sides::Mesh];
        if round % 2 == 1 {
            sides.reverse();
        }
        for side in sides {
            if plan.sides != Sides::Both && plan.sides != side {
                continue;
            }
            let sample = runtime.block_on(sample(running, side, load))?;
            progress(format!(
                "{:?} {} clients, round {}, {side:?}: {:.0}/s, p50 {} us, p99 {} us, CPU {:.0} us/op, {} errors{}",
                load.kind,
                load.clients,
                round + 1,
                sample.per_second,
                sample.p50_us,
                sample.p99_us,
                sample.cpu_us,
                sample.errors,
                sample
                    .last_error
                    .as_ref()
                    .map_or_else(String::new, |error| format!(" ({error})")),
            ));
            match side {
                Sides::Etcd => row.etcd.push(sample),
                Sides::Mesh | Sides::Both => row.mesh.push(sample),
            }
        }
    }
    Ok(row)
}

/// Takes one measurement, and repeats it if calls failed.
async fn sample(running: &Running, side: Sides, load: load::Plan) -> Result<Sample> {
    let mut last = None;
    for _ in 0..=REPEATS_MAX {
        let sample = match (side, &running.etcd) {
            (Sides::Etcd, Some(etcd)) => load::measure(&Etcd, &etcd.leader().await?, &etcd.pids(), load).await?,
            (Sides::Etcd, None) => return Err(Error::Invalid("etcd was not started".to_owned())),
            (Sides::Mesh | Sides::Both, _) => {
                let leader: (Arc<TlsConnect>, Endpoint) = running.mesh.leader().await?;
                load::measure(&running.patches, &leader, &running.mesh.pids(), load).await?
            }
        };
        if sample.errors == 0 {
            return Ok(sample);
        }
        last = Some(sample);
    }
    last.ok_or_else(|| Error::Invalid("nothing was measured".to_owned()))
}

/// Writes until every key has a value, so that reads find one.
fn fill(runtime: &Runtime, running: &Running, plan: &Plan) -> Result<()> {
    use crate::{link::Link, load::Target as _};
    let failed = |error| Error::Grpc {
        doing: "writing the first values".to_owned(),
        error: Box::new(error),
    };
    runtime.block_on(async {
        if plan.sides != Sides::Etcd {
            let (tls, leader) = running.mesh.leader().await?;
            let link = Link::open(&tls, &leader).await?;
            for key in 0..plan.keys {
                running.patches.put(&link, key, "x".repeat(256)).await.map_err(failed)?;
            }
        }
        if let Some(etcd) = &running.etcd {
            let (tls, leader) = etcd.leader().await?;
            let link = Link::open(&tls, &leader).await?;
            for key in 0..plan.keys {
                Etcd.put(&link, key, "x".repeat(256)).await.map_err(failed)?;
            }
        }
        Ok(())
    })
}
