//! Measures the mesh in turns with its rival, which is etcd or an earlier release.

mod cli;
pub(crate) mod failover;
mod system;

use std::{path::PathBuf, time::Duration};

use harness::Programs;

use self::system::System;
use crate::{
    Error, Result,
    load::{self, Kind, Sample},
    table::{Machine, Report, Row, Times},
    usage,
};

/// The systems to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Sides {
    /// Both, alternately.
    #[default]
    Both,
    /// Only etcd, or the release in its place.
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
    /// The folder with the programs of a release, which then takes etcd's place.
    pub release: Option<PathBuf>,
    /// Leader kills on each side. 0 leaves the failover out.
    pub kills: u32,
    /// Runs of each side's command-line client. 0 leaves them out.
    pub cli_runs: u32,
}

/// A system, and its column in the tables.
struct Contestant {
    system: System,
    name: &'static str,
    is_rival: bool,
}

impl Contestant {
    /// Returns the one of two lists that takes this system's results.
    fn choose<'a, T>(&self, rival: &'a mut Vec<T>, mesh: &'a mut Vec<T>) -> &'a mut Vec<T> {
        if self.is_rival { rival } else { mesh }
    }
}

impl Plan {
    fn rival_name(&self) -> &'static str {
        if self.release.is_some() { "release" } else { "etcd" }
    }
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
    runtime.block_on(measure(plan, &mut progress))
}

async fn measure(plan: &Plan, progress: &mut impl FnMut(String)) -> Result<Report> {
    // A mesh also keeps its data in a temporary folder, so both systems are on one disk.
    let scratch = tempfile::tempdir().map_err(Error::Runtime)?;
    let syncs_per_second = usage::syncs_per_second(scratch.path())?;
    let mut contestants = start(plan, scratch.path().join("etcd")).await?;

    let mut rows = Vec::new();
    for &kind in &plan.kinds {
        for &clients in &plan.clients {
            rows.push(measure_load(&contestants, plan, kind, clients, progress).await?);
        }
    }
    let cli = time_commands(&contestants, plan.cli_runs)?;
    // The kills come last, because a restarted member has cold caches.
    let failover = kill_leaders(&mut contestants, plan.kills, progress).await?;

    let rival = contestants.iter().find(|contestant| contestant.is_rival);
    Ok(Report {
        machine: Machine {
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            syncs_per_second,
        },
        rival_name: plan.rival_name(),
        rival_version: rival.map(|rival| rival.system.version()),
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

/// Starts the systems that the plan names, and gives their keys values if a measurement reads them.
async fn start(plan: &Plan, etcd_folder: PathBuf) -> Result<Vec<Contestant>> {
    let mut contestants = Vec::new();
    if plan.sides != Sides::Mesh {
        let system = match &plan.release {
            Some(folder) => System::start_mesh(Programs::found_in(folder)?, plan.keys).await?,
            None => System::start_etcd(&etcd_folder).await?,
        };
        contestants.push(Contestant {
            system,
            name: plan.rival_name(),
            is_rival: true,
        });
    }
    if plan.sides != Sides::Etcd {
        contestants.push(Contestant {
            system: System::start_mesh(Programs::find()?, plan.keys).await?,
            name: "mesh",
            is_rival: false,
        });
    }

    if plan.kinds.contains(&Kind::Get) || plan.cli_runs > 0 {
        for contestant in &contestants {
            contestant.system.fill(plan.keys).await?;
        }
    }
    Ok(contestants)
}

async fn measure_load(
    contestants: &[Contestant],
    plan: &Plan,
    kind: Kind,
    clients: usize,
    progress: &mut impl FnMut(String),
) -> Result<Row> {
    let load = load::Plan {
        kind,
        clients,
        keys: plan.keys,
        warmup: plan.warmup,
        window: plan.window,
    };
    let mut row = Row {
        kind,
        clients,
        rival: Vec::new(),
        mesh: Vec::new(),
    };

    let mut order = Vec::from_iter(contestants);
    for round in 1..=plan.rounds {
        for contestant in &order {
            let sample = contestant.system.sample(load).await?;
            let result = describe(&sample);
            progress(format!(
                "{kind:?} {clients} clients, round {round}, {}: {result}",
                contestant.name
            ));
            contestant.choose(&mut row.rival, &mut row.mesh).push(sample);
        }
        // Alternate the order, because one side's dirty pages and compaction slow down the next.
        order.reverse();
    }
    Ok(row)
}

fn describe(sample: &Sample) -> String {
    let last_error = sample.last_error.as_ref();
    format!(
        "{:.0}/s, p50 {} us, p99 {} us, CPU {:.0} us/op, {} errors{}",
        sample.per_second,
        sample.p50_us,
        sample.p99_us,
        sample.cpu_us,
        sample.errors,
        last_error.map_or_else(String::new, |error| format!(" ({error})")),
    )
}

/// Runs each system's command-line client in turns.
fn time_commands(contestants: &[Contestant], runs: u32) -> Result<Times> {
    let mut commands = Vec::from_iter(
        contestants
            .iter()
            .filter_map(|contestant| Some((contestant, contestant.system.read_command()?))),
    );

    let mut times = Times::default();
    for _ in 0..runs {
        for (contestant, command) in &mut commands {
            let time = cli::time(command)?;
            contestant.choose(&mut times.rival, &mut times.mesh).push(time);
        }
    }
    Ok(times)
}

/// Kills the leader of each system in turns.
async fn kill_leaders(contestants: &mut [Contestant], kills: u32, progress: &mut impl FnMut(String)) -> Result<Times> {
    let mut times = Times::default();
    for kill in 1..=kills {
        for contestant in &mut *contestants {
            let outage = contestant.system.kill_leader().await?;
            progress(format!(
                "Leader kill {kill}, {}: {} ms",
                contestant.name,
                outage.as_millis()
            ));
            contestant.choose(&mut times.rival, &mut times.mesh).push(outage);
        }
    }
    Ok(times)
}
