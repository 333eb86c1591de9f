//! Runs simulations: one seed with a readable trace, or many seeds.

use std::{
    fmt,
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    time::Instant,
};

use clap::{Parser, Subcommand, ValueEnum};
use meshkit_chaos::{
    plant::{self, Plant, hunt, stored::StoredSeeds},
    scenarios::{
        cluster, rebalance, regions,
        services::{self, cuts, missed_epoch, waits},
    },
    seeds::{self, Ending, campaign},
    world::{
        clock,
        outcome::{Outcome, Tolerance},
        real_time, report,
    },
};
use tracing_subscriber::{EnvFilter, fmt::format::Writer, fmt::time::FormatTime};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Deterministic simulation of a cluster under faults.
///
/// Exit codes: 0 passed · 1 a violation, or the simulation failed · 2 usage error · 3 insufficient coverage.
#[derive(Parser)]
#[command(name = "meshkit-chaos", version)]
struct Arguments {
    #[command(subcommand)]
    command: Mode,
    /// Turns on a planted bug, which an invariant has to catch. `meshkit-chaos plants` tries them all.
    #[arg(long, global = true, value_name = "NAME", value_parser = Plant::named)]
    plant: Option<Plant>,
    #[command(flatten)]
    tolerance: Tolerance,
}

#[derive(Subcommand)]
enum Mode {
    /// Runs one cluster through faults and changes of its nodes.
    Run(Seeds),
    /// Runs rebalance plans, and replaces the leader after every persisted step.
    Rebalance {
        #[command(flatten)]
        seeds: Seeds,
        /// The number of shards. A run moves about a third of them.
        #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(32..=1_000))]
        shards: u32,
    },
    /// Runs two or three clusters and a witness through failovers and regional faults.
    Regions {
        #[command(flatten)]
        seeds: Seeds,
        /// Plays one script instead of the seed's faults.
        #[arg(long)]
        scenario: Option<regions::Scenario>,
        /// Plays every script as well as the seed's faults.
        #[arg(long, requires = "count", conflicts_with = "scenario")]
        all: bool,
    },
    /// Runs services of joined peers and routers through faults and the work of an operator.
    Services {
        #[command(flatten)]
        seeds: Seeds,
        #[command(flatten)]
        options: services::Options,
    },
    /// Cuts one link after the other between peers, nodes, regions and the witness. No owner may stop.
    Cuts {
        #[command(flatten)]
        seeds: Seeds,
        /// Plays only the cuts whose names contain this text, such as `peers-leader` or `drops-both`.
        #[arg(long, value_name = "TEXT")]
        only: Option<String>,
    },
    /// Loses machines, a region or leaders, and limits the time until a service is served again.
    Waits {
        #[command(flatten)]
        seeds: Seeds,
        /// The fault.
        case: waits::Case,
    },
    /// Promotes a region that has missed an emergency failover, while an owner still has the longer lease of that epoch.
    MissedEpoch(Seeds),
    /// Runs each planted bug on its stored seed, and prints the invariants that catch it.
    Plants(PlantsArguments),
    /// Lists the planted bugs that a test has to catch, each with that test's name.
    TestedPlants,
    /// Runs seeds of all scenarios up to a count or a time limit, and resumes where it stopped.
    Campaign(campaign::Options),
}

#[derive(clap::Args)]
struct Seeds {
    /// The seed; with --count, the first seed.
    #[arg(long, visible_alias = "from", default_value_t = 0)]
    seed: u64,
    /// Runs this many seeds, each in its own process.
    #[arg(long, conflicts_with_all = ["trace", "log"])]
    count: Option<u64>,
    /// The number of seeds that run at once.
    #[arg(long, default_value_t = 2, requires = "count")]
    jobs: usize,
    /// Shows the whole log of the run.
    #[arg(long)]
    trace: bool,
    /// Shows logs on stderr, such as `error,meshkit_api_client=debug`.
    #[arg(long)]
    log: Option<String>,
}

#[derive(clap::Args)]
struct PlantsArguments {
    /// The bugs to try; all by default.
    #[arg(value_name = "NAME", value_parser = Plant::named)]
    names: Vec<Plant>,
    /// If a bug's stored seed misses it, tries the seeds from 0, and stores the first that catches it.
    #[arg(long)]
    search: bool,
    /// The number of seeds after which a search gives up.
    #[arg(long, default_value_t = 50, requires = "search")]
    count: u64,
    /// The file of the stored seeds.
    #[arg(long, value_name = "FILE", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/planted-seeds.txt"))]
    seeds: PathBuf,
    /// The number of seeds that run at once.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

fn main() -> ExitCode {
    let Arguments {
        command,
        plant,
        tolerance,
    } = Arguments::parse();
    if let Some(plant) = plant {
        chaos_plants::switch_on(plant.name);
    }
    let outcome = match command {
        Mode::Run(seeds) => seeds.run("run", tolerance, cluster::run),
        Mode::Rebalance { seeds, shards } => seeds.run(&format!("rebalance --shards {shards}"), tolerance, |seed| {
            Ok(rebalance::run(rebalance::Options { seed, shards })?.outcome())
        }),
        Mode::Regions { seeds, scenario, all } => run_regions(&seeds, scenario, all, tolerance),
        Mode::Services { seeds, options } => {
            seeds.run(&options.command(), tolerance, |seed| services::run(seed, options))
        }
        Mode::Cuts { seeds, only } => seeds.run(&cuts::command(only.as_deref()), tolerance, |seed| {
            cuts::run(seed, only.as_deref())
        }),
        Mode::Waits { seeds, case } => seeds.run(&case.command(), tolerance, |seed| waits::run(seed, case)),
        Mode::MissedEpoch(seeds) => seeds.run(missed_epoch::COMMAND, tolerance, missed_epoch::run),
        Mode::Plants(arguments) => run_plants(&arguments),
        Mode::TestedPlants => list_tested_plants(),
        Mode::Campaign(_) if plant.is_some() => Err("cannot run a campaign with a planted bug: use `plants`".into()),
        Mode::Campaign(options) => run_campaign(&options, tolerance),
    };
    outcome.unwrap_or_else(|error| {
        writeln!(io::stderr(), "meshkit-chaos: {error}").ok();
        ExitCode::from(1)
    })
}

type Result<T = ExitCode> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Prepares this thread for one simulation.
fn prepare(log: Option<&str>) -> Result<()> {
    real_time::stop();
    if let Some(filter) = log {
        tracing_subscriber::fmt()
            .with_env_filter(EnvFilter::try_new(filter)?)
            .with_timer(SimulatedTime)
            .with_ansi(false)
            .with_writer(io::stderr)
            .init();
    }
    Ok(())
}

impl Seeds {
    /// Simulates one seed here, or starts `command` for each of many.
    fn run(&self, command: &str, tolerance: Tolerance, simulate: impl FnOnce(u64) -> Result<Outcome>) -> Result {
        if let Some(count) = self.count {
            return run_seeds(self.seed, count, self.jobs, command, tolerance);
        }
        prepare(self.log.as_deref())?;
        let outcome = simulate(self.seed)?;
        outcome.write(&mut io::stdout().lock(), self.trace)?;
        Ok(ExitCode::from(outcome.verdict(tolerance) as u8))
    }
}

fn run_regions(seeds: &Seeds, scenario: Option<regions::Scenario>, all: bool, tolerance: Tolerance) -> Result {
    let scripts = regions::Scenario::value_variants().iter().filter(|_| all);
    let mut worst = ExitCode::SUCCESS;
    for scenario in scripts.copied().map(Some).chain([scenario]) {
        let options = regions::Options {
            seed: seeds.seed,
            scenario,
        };
        if all {
            writeln!(io::stdout(), "{}", options.command())?;
        }
        let code = seeds.run(&options.command(), tolerance, |_| regions::run(options))?;
        if code != ExitCode::SUCCESS {
            worst = code;
        }
    }
    Ok(worst)
}

fn run_plants(arguments: &PlantsArguments) -> Result {
    let names = arguments.names.as_slice();
    let plants = if names.is_empty() { plant::ALL } else { names };
    let search_below = if arguments.search { arguments.count } else { 0 };
    let rows = hunt::run(
        plants,
        StoredSeeds::read(&arguments.seeds)?,
        search_below,
        arguments.jobs,
    )?;
    hunt::write_table(&mut io::stdout().lock(), &rows)?;

    let missed = rows.iter().filter(|(_, catch)| catch.is_none());
    let missed = Vec::from_iter(missed.map(|(plant, _)| plant.name)).join(" ");
    if missed.is_empty() {
        Ok(ExitCode::SUCCESS)
    } else if arguments.search {
        Err(
            format!("cannot catch {missed} within {search_below} seeds: an invariant or a fault has become weaker")
                .into(),
        )
    } else {
        let cure = format!("run `meshkit-chaos plants --search {missed}`, and commit the new seeds");
        Err(format!("cannot catch every planted bug with its stored seed: {cure}").into())
    }
}

fn list_tested_plants() -> Result {
    for plant in plant::TESTED {
        writeln!(io::stdout(), "{} {}", plant.name, plant.scenario)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn run_campaign(options: &campaign::Options, tolerance: Tolerance) -> Result {
    let has_passed = campaign::run(options, tolerance, &mut io::stdout())?;
    Ok(ExitCode::from(u8::from(!has_passed)))
}

fn run_seeds(from: u64, count: u64, jobs: usize, command: &str, tolerance: Tolerance) -> Result {
    let started = Instant::now();
    let command = format!("{command}{}", report::plant_flag());
    let arguments: Vec<_> = command.split(' ').chain(tolerance.flag()).collect();
    let mut failed = Vec::new();
    seeds::run(from, count, jobs, &arguments, |seed, output| {
        let out = &mut io::stdout().lock();
        let ending = Ending::of(output);
        writeln!(out, "seed {seed}: {ending}").ok();
        if !output.status.success() {
            failed.push(seed);
        }
        if ending != Ending::Held {
            out.write_all(&output.stdout)
                .and_then(|()| out.write_all(&output.stderr))
                .ok();
        }
    })?;
    failed.sort_unstable();
    let out = &mut io::stdout().lock();
    let passed = count - failed.len() as u64;
    writeln!(
        out,
        "{passed} passed, {} failed {failed:?}, in {:.1} s",
        failed.len(),
        started.elapsed().as_secs_f64()
    )?;
    Ok(ExitCode::from(u8::from(!failed.is_empty())))
}

/// Stamps log lines with simulated time.
struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        write!(w, "{:9.3}s", clock::now().as_secs_f64())
    }
}
