//! `meshkit-bench`: benchmarks of the mesh against etcd.
//!
//! Exit codes: 0 measured · 1 measured, but calls failed or a limit was missed · 2 usage error · 3 could not measure.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a program that reports")]

use std::{path::PathBuf, process::ExitCode, time::Duration};

use clap::{Parser, Subcommand, ValueEnum};
use meshkit_bench::{
    agent,
    baseline::{self, Baseline},
    compare::{self, Sides},
    fleet,
    load::Kind,
    plan, rebalance,
    recover::{self, Part},
    recovery, regions,
    report::Report,
    scale, service, shards, transports, usage, watchers,
};

/// Benchmarks the mesh against etcd.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start both systems, load them alternately, and print a table of ratios. Needs etcd (`apt-get install
    /// etcd-server`).
    Compare(Compare),
    /// Read one peer over HTTP/2 and HTTP/3 alternately, and print the node's cost per request.
    Transports {
        /// Number of concurrent clients.
        #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=4_096))]
        clients: u64,
        /// Measurements of each transport.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
        /// Duration of each measurement.
        #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=3_600))]
        seconds: u64,
    },
    /// Open thousands of watches on one node and on one etcd member, and time the delivery of a change to all of them.
    Watchers(Watchers),
    /// Time queries and simulations of a large shard map, against etcd range reads of as many keys.
    Shards {
        /// Peers that own the shards.
        #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(2..=10_000))]
        peers: u16,
        /// Namespaces, of 1,000 shards each.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=200))]
        namespaces: u16,
        /// Number of concurrent clients.
        #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
        clients: u16,
        /// Duration of each measurement.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
        seconds: u64,
        /// Leave etcd out.
        #[arg(long)]
        no_etcd: bool,
    },
    /// Time the I/O-free code on a large shard map: layouts, controller rounds, and applying their batches.
    Plan {
        /// Peers that own the shards.
        #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(2..=10_000))]
        peers: u16,
        /// Namespaces.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=200))]
        namespaces: u16,
        /// Shards per namespace.
        #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=65_536))]
        shards: u32,
    },
    /// Time the rebalancer's planner on a large shard map, and writes on a running mesh while it plans.
    Rebalance(rebalance::Options),
    /// Measure planned and emergency failovers, the services' outages, the cost of a passive region, and the accuracy of lag.
    Regions(regions::Options),
    /// Measure router lookups, a router's start from its file, and many joins at once.
    Service(service::Options),
    /// Kill, freeze and restart peers of both SDKs and agents, and measure the time until their keys are served again.
    Recovery(recovery::Options),
    /// Run one peer of `recovery`.
    #[command(hide = true)]
    RecoveryPeer(recovery::peer::Options),
    /// Run thousands of live members and routers through a deploy, crashes and leader kills, and the same job on etcd.
    Fleet(fleet::Options),
    /// Run some members or routers of `fleet`.
    #[command(hide = true)]
    FleetWorker(fleet::worker::Options),
    /// Measure `mesh agent` beside nginx, and under restarts and crashes. Needs `scripts/released.sh`, and nginx,
    /// Litestream and SeaweedFS on PATH (`scripts/tool.sh nginx`, `litestream` and `seaweedfs`).
    Agent(agent::Options),
    /// Run the service of `agent`.
    #[command(hide = true)]
    AgentService(agent::service::Options),
    /// Measure costs at the usual size and at ten times that. Exits 1 if one grows over 25 % faster than the records.
    Scale(scale::Options),
    /// Fill a mesh, and measure its nodes' recovery time and memory.
    Recover {
        /// Peers.
        #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(2..=1_000_000))]
        peers: u64,
        /// Entries of the log and of the audit trail.
        #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
        entries: u64,
        /// The parts to measure.
        #[arg(long, value_delimiter = ',', default_values_t = Part::ALL)]
        parts: Vec<Part>,
        /// Leave etcd out.
        #[arg(long)]
        no_etcd: bool,
        /// A variable for the nodes' environment, such as MESHKIT_STORAGE__CACHE_BYTES=1048576. May be repeated.
        #[arg(long = "set", value_name = "NAME=VALUE", value_parser = parse_variable)]
        environment: Vec<(String, String)>,
    },
}

/// The options of `compare`.
#[derive(Debug, clap::Args)]
struct Compare {
    /// Numbers of clients.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 256])]
    clients: Vec<usize>,
    /// Loads and other measurements.
    #[arg(long, value_delimiter = ',', default_values_t = [Load::Put, Load::Get, Load::Failover, Load::Cli])]
    loads: Vec<Load>,
    /// Measurements of each side at each load.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each measurement.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Warm-up time before each measurement.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(0..=600))]
    warmup: u64,
    /// Peers, and etcd's keys.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    keys: u64,
    /// The systems to measure.
    #[arg(long, value_enum, default_value_t)]
    sides: Sides,
    /// Measure beside the release whose programs are in this folder, in place of etcd. Exit 1 if this build is slower.
    #[arg(long, value_name = "FOLDER", conflicts_with_all = ["check", "record", "write"])]
    release: Option<PathBuf>,
    /// Leader kills on each side, for `failover`.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=100))]
    kills: u32,
    /// Runs of each command, for `cli`.
    #[arg(long, default_value_t = 31, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    cli_runs: u32,
    /// Exit 1 if a ratio is worse than in this file by more than 20 % (rates and `cli`: 30 %, `failover`: 50 %).
    #[arg(long, value_name = "FILE", conflicts_with = "record")]
    check: Option<PathBuf>,
    /// Write this run's ratios to a JSON file, for `--check`.
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
}

impl Compare {
    fn plan(&self) -> compare::Plan {
        let kind = |load: &Load| match load {
            Load::Put => Some(Kind::Put),
            Load::Get => Some(Kind::Get),
            Load::Failover | Load::Cli => None,
        };
        let if_selected = |load: Load, count: u32| if self.loads.contains(&load) { count } else { 0 };
        compare::Plan {
            kinds: self.loads.iter().filter_map(kind).collect(),
            clients: self.clients.iter().map(|&clients| clients.clamp(1, 4_096)).collect(),
            keys: usize::try_from(self.keys).unwrap_or(1_000),
            rounds: self.rounds,
            warmup: Duration::from_secs(self.warmup),
            window: Duration::from_secs(self.seconds),
            sides: self.sides,
            release: self.release.clone(),
            kills: if_selected(Load::Failover, self.kills),
            cli_runs: if_selected(Load::Cli, self.cli_runs),
        }
    }

    /// Measures and prints. Returns true if no call failed and no ratio regressed.
    fn run(&self) -> meshkit_bench::Result<bool> {
        // Read first, so that a bad file does not cost a whole run.
        let profile = usage::profile()?;
        let baseline = self
            .check
            .as_deref()
            .map(|path| Baseline::read(path, &profile))
            .transpose()?;
        let report = compare::run(&self.plan(), |line| eprintln!("{line}"))?;
        println!("{}", report.markdown());
        let mut passed = report.errors() == 0;
        match &self.record {
            Some(path) if passed => Baseline::new(&profile, &report.figures()).write(path)?,
            Some(_) => eprintln!("meshkit-bench: cannot record ratios: calls failed; run it again"),
            None => {}
        }
        let verdicts = match baseline {
            Some(baseline) => Some(baseline.check(&report.figures())),
            None => self
                .release
                .is_some()
                .then(|| baseline::check_beside_release(&report.figures())),
        };
        if let Some(verdicts) = verdicts {
            println!("{}", verdicts.markdown());
            passed &= verdicts.passed();
        }
        Ok(passed)
    }
}

/// The options of `watchers`.
#[derive(Debug, clap::Args)]
struct Watchers {
    /// Connections with gRPC watches.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(0..=1_000))]
    connections: u16,
    /// Connections with server-sent events.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(0..=1_000))]
    event_connections: u16,
    /// Watches on each connection.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=200))]
    streams: u16,
    /// Changes that are timed.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    events: u16,
    /// Leave etcd out.
    #[arg(long)]
    no_etcd: bool,
}

impl Watchers {
    fn plan(&self) -> watchers::Plan {
        watchers::Plan {
            connections: self.connections.into(),
            event_connections: self.event_connections.into(),
            streams: self.streams.into(),
            events: self.events.into(),
            etcd: !self.no_etcd,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Load {
    /// Writes of 256 bytes.
    Put,
    /// Linearizable reads.
    Get,
    /// Time from killing the leader to the first acknowledged write.
    Failover,
    /// Wall time of `mesh peers get`, and of `etcdctl get` if installed.
    Cli,
}

impl std::fmt::Display for Load {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Failover => "failover",
            Self::Cli => "cli",
        })
    }
}

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Compare(options) => match options.run() {
            Ok(passed) => ExitCode::from(u8::from(!passed)),
            Err(error) => print_table(Err(error)),
        },
        Command::Scale(options) => print_verdict(scale::run(options, |line| eprintln!("{line}"))),
        Command::Transports {
            clients,
            rounds,
            seconds,
        } => transports(transports::Plan {
            clients: usize::try_from(clients).unwrap_or(1),
            rounds,
            window: Duration::from_secs(seconds),
        }),
        Command::Watchers(options) => print_table(watchers::run(options.plan(), |line| eprintln!("{line}"))),
        Command::Shards {
            peers,
            namespaces,
            clients,
            seconds,
            no_etcd,
        } => {
            let plan = shards::Plan {
                peers: peers.into(),
                namespaces: namespaces.into(),
                shards: 1_000,
                clients: clients.into(),
                pause: Duration::ZERO,
                window: Duration::from_secs(seconds),
                etcd: !no_etcd,
            };
            print_table(shards::run(plan, |line| eprintln!("{line}")))
        }
        Command::Plan {
            peers,
            namespaces,
            shards,
        } => {
            let plan = plan::Plan {
                peers: peers.into(),
                namespaces: namespaces.into(),
                shards,
            };
            print_table(plan::run(plan, |line| eprintln!("{line}")))
        }
        Command::Rebalance(options) => print_table(rebalance::run(options, |line| eprintln!("{line}"))),
        Command::Regions(options) => print_verdict(regions::run(&options, |line| eprintln!("{line}"))),
        Command::Service(options) => print_verdict(service::run(options, |line| eprintln!("{line}"))),
        Command::Recovery(options) => print_verdict(recovery::run(&options, |line| eprintln!("{line}"))),
        Command::RecoveryPeer(options) => print_table(recovery::peer::run(&options).map(|()| String::new())),
        Command::Fleet(options) => print_verdict(fleet::run(&options, |line| eprintln!("{line}"))),
        Command::FleetWorker(options) => print_table(fleet::worker::run(&options).map(|()| String::new())),
        Command::Agent(options) => print_verdict(agent::run(&options, |line| eprintln!("{line}"))),
        Command::AgentService(options) => print_table(agent::service::run(&options).map(|()| String::new())),
        Command::Recover {
            peers,
            entries,
            parts,
            no_etcd,
            environment,
        } => {
            let plan = recover::Plan {
                peers: usize::try_from(peers).unwrap_or(usize::MAX),
                entries: usize::try_from(entries).unwrap_or(usize::MAX),
                etcd: !no_etcd,
            };
            recover(plan, &parts, &environment)
        }
    }
}

fn transports(plan: transports::Plan) -> ExitCode {
    print_table(transports::run(plan, |line| eprintln!("{line}")))
}

fn print_verdict(measured: meshkit_bench::Result<Report>) -> ExitCode {
    match measured {
        Ok(report) => {
            println!("{}", report.markdown());
            ExitCode::from(u8::from(!report.passed()))
        }
        Err(error) => print_table(Err(error)),
    }
}

fn print_table(measured: meshkit_bench::Result<String>) -> ExitCode {
    match measured {
        Ok(table) => {
            println!("{table}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("meshkit-bench: {error}");
            ExitCode::from(3)
        }
    }
}

fn recover(plan: recover::Plan, parts: &[Part], environment: &[(String, String)]) -> ExitCode {
    match recover::run(plan, parts, environment, |line| eprintln!("{line}")) {
        Ok(report) => {
            println!("{}", report.markdown());
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("meshkit-bench: {error}");
            ExitCode::from(3)
        }
    }
}

fn parse_variable(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
