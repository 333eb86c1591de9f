//! Runs simulations: one seed with a readable trace, or many seeds.

use std::{
    fmt,
    io::{self, Write},
    process::ExitCode,
    time::Instant,
};

use clap::{Parser, Subcommand, ValueEnum};
use meshkit_chaos::{
    plant::{self, Plant, hunt},
    scenarios::{cluster, rebalance, regions, services},
    seeds::{self, campaign},
    world::{clock, real_time, report},
};
use tracing_subscriber::{EnvFilter, fmt::format::Writer, fmt::time::FormatTime};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Deterministic simulation of a cluster under faults.
///
/// Exit codes: 0 every invariant held · 1 a violation, or the simulation failed · 2 usage error · 3 insufficient
/// coverage.
#[derive(Parser)]
#[command(name = "meshkit-chaos", version)]
struct Arguments {
    #[command(subcommand)]
    command: Mode,
    /// Turns on a planted bug, which an invariant has to catch. `meshkit-chaos plants` tries them all.
    #[arg(long, global = true, value_name = "NAME", value_parser = Plant::named)]
    plant: Option<Plant>,
}

#[derive(Subcommand)]
enum Mode {
    /// Runs one seed.
    Run {
        /// The seed that determines the whole run.
        #[arg(long)]
        seed: u64,
        /// Shows every operation, fault and change of leader.
        #[arg(long)]
        trace: bool,
        /// Shows the nodes' logs on stderr, such as `debug` or `meshkit_raft=debug,openraft=info`.
        #[arg(long)]
        log: Option<String>,
    },
    /// Runs many seeds, each in its own process.
    Seeds {
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// The number of seeds.
        #[arg(long, default_value_t = 20)]
        count: u64,
        /// The number of seeds that run at once.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
    },
    /// Runs rebalance plans, and replaces the leader after every persisted step.
    Rebalance(RebalanceArguments),
    /// Runs two or three clusters and a witness through failovers and regional faults.
    Regions(RegionsArguments),
    /// Runs services of joined peers and routers through faults and the work of an operator.
    Services(ServicesArguments),
    /// Runs seeds from 0 with each planted bug until an invariant catches it, and prints the table.
    Plants(PlantsArguments),
    /// Lists the planted bugs that a test has to catch, each with that test's name.
    TestedPlants,
    /// Runs seeds of all scenarios up to a count or a time limit, and resumes where it stopped.
    Campaign(campaign::Options),
}

#[derive(clap::Args)]
struct ServicesArguments {
    /// The seed; with --count, the first seed.
    #[arg(long, visible_alias = "from", default_value_t = 0)]
    seed: u64,
    /// Runs this many seeds, each in its own process.
    #[arg(long, conflicts_with_all = ["trace", "log"])]
    count: Option<u64>,
    /// The number of seeds that run at once.
    #[arg(long, default_value_t = 2, requires = "count")]
    jobs: usize,
    /// Makes some namespaces elastic, with splits, merges and a hot key that has readers.
    #[arg(long)]
    elastic: bool,
    /// Shows every commit, fault and change of owner.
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
    /// The number of seeds after which a bug counts as missed.
    #[arg(long, default_value_t = 50)]
    count: u64,
    /// The number of seeds that run at once.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

#[derive(clap::Args)]
struct RegionsArguments {
    /// The seed; with --count, the first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Plays one script instead of the seed's faults.
    #[arg(long)]
    scenario: Option<regions::Scenario>,
    /// Plays every script as well as the seed's faults.
    #[arg(long, requires = "count", conflicts_with = "scenario")]
    all: bool,
    /// Runs this many seeds, each in its own process.
    #[arg(long, conflicts_with_all = ["trace", "log"])]
    count: Option<u64>,
    /// The number of seeds that run at once.
    #[arg(long, default_value_t = 2, requires = "count")]
    jobs: usize,
    /// Shows every commit, fault and change of role.
    #[arg(long)]
    trace: bool,
    /// Shows logs on stderr, such as `error,meshkit_replication=debug`.
    #[arg(long)]
    log: Option<String>,
}

#[derive(clap::Args)]
struct RebalanceArguments {
    /// The seed; with --count, the first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The number of shards. A run moves about a third of them.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(32..=1_000))]
    shards: u32,
    /// Runs this many seeds, each in its own process.
    #[arg(long, conflicts_with_all = ["trace", "log"])]
    count: Option<u64>,
    /// The number of seeds that run at once.
    #[arg(long, default_value_t = 2, requires = "count")]
    jobs: usize,
    /// Shows every step and failover.
    #[arg(long)]
    trace: bool,
    /// Shows the logs of nodes and peers on stderr, such as `meshkit_controllers=debug`.
    #[arg(long)]
    log: Option<String>,
}

fn main() -> ExitCode {
    let Arguments { command, plant } = Arguments::parse();
    if let Some(plant) = plant {
        chaos_plants::switch_on(plant.name);
    }
    let outcome = match command {
        Mode::Run { seed, trace, log } => run_seed(cluster::Options { seed }, trace, log.as_deref()),
        Mode::Seeds { from, count, jobs } => run_seeds(from, count, jobs, "run"),
        Mode::Rebalance(arguments) => run_rebalance(&arguments),
        Mode::Regions(arguments) => run_regions(&arguments),
        Mode::Services(arguments) => run_services(&arguments),
        Mode::Plants(arguments) => run_plants(&arguments),
        Mode::TestedPlants => list_tested_plants(),
        Mode::Campaign(_) if plant.is_some() => Err("cannot run a campaign with a planted bug: use `plants`".into()),
        Mode::Campaign(options) => run_campaign(&options),
    };
    outcome.unwrap_or_else(|error| {
        writeln!(io::stderr(), "meshkit-chaos: {error}").ok();
        ExitCode::from(1)
    })
}

type Outcome = Result<ExitCode, Box<dyn std::error::Error>>;

/// Prepares this thread for one simulation.
fn prepare(log: Option<&str>) -> Result<(), Box<dyn std::error::Error>> {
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

fn run_seed(options: cluster::Options, trace: bool, log: Option<&str>) -> Outcome {
    prepare(log)?;
    let result = cluster::run(options)?;
    result.write(&mut io::stdout().lock(), trace)?;
    Ok(exit_code(result.passed(), &result.coverage.gaps))
}

fn run_rebalance(arguments: &RebalanceArguments) -> Outcome {
    let RebalanceArguments { seed, shards, .. } = *arguments;
    if let Some(count) = arguments.count {
        let command = format!("rebalance --shards {shards}");
        return run_seeds(seed, count, arguments.jobs, &command);
    }
    prepare(arguments.log.as_deref())?;
    let outcome = rebalance::run(rebalance::Options { seed, shards })?;
    outcome.write(&mut io::stdout().lock(), arguments.trace)?;
    Ok(exit_code(outcome.passed(), &outcome.gaps()))
}

fn run_regions(arguments: &RegionsArguments) -> Outcome {
    let RegionsArguments { seed, scenario, .. } = *arguments;
    let Some(count) = arguments.count else {
        prepare(arguments.log.as_deref())?;
        let outcome = regions::run(regions::Options { seed, scenario })?;
        outcome.write(&mut io::stdout().lock(), arguments.trace)?;
        return Ok(exit_code(outcome.passed(), &outcome.gaps()));
    };
    let scripts = regions::Scenario::value_variants().iter().filter(|_| arguments.all);
    let mut passed = true;
    for scenario in scripts.copied().map(Some).chain([scenario]) {
        let command = regions::Options { seed, scenario }.command();
        writeln!(io::stdout(), "{command}")?;
        passed &= run_seeds(seed, count, arguments.jobs, &command)? == ExitCode::SUCCESS;
    }
    Ok(exit_code(passed, &[]))
}

fn run_services(arguments: &ServicesArguments) -> Outcome {
    if let Some(count) = arguments.count {
        return run_seeds(
            arguments.seed,
            count,
            arguments.jobs,
            services::command(arguments.elastic),
        );
    }
    prepare(arguments.log.as_deref())?;
    let outcome = services::run(arguments.seed, arguments.elastic)?;
    outcome.write(&mut io::stdout().lock(), arguments.trace)?;
    Ok(exit_code(outcome.passed(), &outcome.gaps()))
}

fn run_plants(arguments: &PlantsArguments) -> Outcome {
    let names = arguments.names.as_slice();
    let rows = hunt::run(
        if names.is_empty() { plant::ALL } else { names },
        arguments.count,
        arguments.jobs,
    )?;
    hunt::write_table(&mut io::stdout().lock(), &rows)?;
    Ok(exit_code(rows.iter().all(|(_, catch)| catch.is_some()), &[]))
}

fn list_tested_plants() -> Outcome {
    for plant in plant::TESTED {
        writeln!(io::stdout(), "{} {}", plant.name, plant.scenario)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn run_campaign(options: &campaign::Options) -> Outcome {
    Ok(exit_code(campaign::run(options, &mut io::stdout())?, &[]))
}

fn exit_code(passed: bool, gaps: &[String]) -> ExitCode {
    ExitCode::from(match (passed, gaps.is_empty()) {
        (false, _) => 1,
        (true, false) => 3,
        (true, true) => 0,
    })
}

fn run_seeds(from: u64, count: u64, jobs: usize, command: &str) -> Outcome {
    let started = Instant::now();
    let command = format!("{command}{}", report::plant_flag());
    let arguments: Vec<_> = command.split(' ').collect();
    let mut failed = Vec::new();
    seeds::run(from, count, jobs, &arguments, |seed, output| {
        let out = &mut io::stdout().lock();
        writeln!(out, "seed {seed}: {}", seeds::verdict(output)).ok();
        if !output.status.success() {
            failed.push(seed);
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
