//! The time from a peer's failure until a router's calls for all its keys succeed again, and faults that must cost nothing.

mod faults;
mod fleet;
pub mod peer;

use std::time::Duration;

use harness::{Mesh, Network};
use tokio::runtime::Runtime;

use self::{
    faults::{Fault, Tally},
    fleet::{CrashingPeers, NODES, PEERS_MAX, Sdk},
    peer::Terms,
};
use crate::{
    Error, Result,
    outages::{self, cases::IN_ONE_REGION},
    report::Report,
};

/// A key that crashes its owner may end this many of 20 peers in a minute.
const CRASHES_MAX: usize = 4;

/// The sizes of the measurements.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    /// The SDKs of the peers.
    #[arg(long, value_delimiter = ',', default_values = ["rust", "python"])]
    sdks: Vec<Sdk>,
    /// The cases to run; all by default.
    #[arg(long, value_delimiter = ',', value_parser = case_names())]
    cases: Vec<String>,
    /// Faults of each kind for the SDKs' peers.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    rounds: u16,
    #[command(flatten)]
    outages: outages::Options,
}

impl Options {
    fn has_case(&self, name: &str) -> bool {
        self.cases.is_empty() || self.cases.iter().any(|chosen| chosen == name)
    }
}

fn case_names() -> Vec<&'static str> {
    let under_agents = IN_ONE_REGION.iter().map(|case| case.name);
    CASES.iter().map(|case| case.name).chain(under_agents).collect()
}

/// One kind of fault, for peers with certain terms.
#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    fault: Fault,
    terms: Terms,
    /// The limit of the recovery time in seconds; 0 if no key may change its owner.
    limit_s: u64,
}

const fn case(name: &'static str, fault: Fault, terms: Terms, limit_s: u64) -> Case {
    Case {
        name,
        fault,
        terms,
        limit_s,
    }
}

const DEFAULT: Terms = Terms {
    lease: 10,
    restart_wait: 0,
    cold_prepare: 0,
};
const SHORT: Terms = Terms { lease: 3, ..DEFAULT };

#[rustfmt::skip]
const CASES: [Case; 14] = [
    case("kill", Fault::Kill(1), DEFAULT, 1),
    case("kill-two", Fault::Kill(2), DEFAULT, 1),
    case("standby", Fault::Kill(1), Terms { cold_prepare: 5, ..DEFAULT }, 1),
    case("restart", Fault::Restart, Terms { restart_wait: 60, ..DEFAULT }, 1),
    case("freeze", Fault::Freeze, DEFAULT, 13),
    case("freeze-3s", Fault::Freeze, SHORT, 4),
    case("partition", Fault::Partition, DEFAULT, 13),
    case("partition-3s", Fault::Partition, SHORT, 4),
    case("with-follower", Fault::PartitionWithFollower, DEFAULT, 13),
    case("with-follower-3s", Fault::PartitionWithFollower, SHORT, 4),
    case("leader-kill-3s", Fault::LeaderKill, SHORT, 0),
    case("leader-freeze-3s", Fault::LeaderFreeze, SHORT, 0),
    case("pause-3s", Fault::Pause, SHORT, 0),
    case("poison", Fault::Poison, DEFAULT, 0),
];

/// Measures each case on three nodes: first those of the SDKs' peers, then those under agents. Failure
/// detection has its default settings.
///
/// # Errors
/// There are no namespaces, a mesh or a peer does not start, or keys stay unserved for a minute.
pub fn run(options: &Options, progress: impl Fn(&str)) -> Result<Report> {
    if let Some(inner) = Network::rerun_program()? {
        std::process::exit(inner.code().unwrap_or(2));
    }
    // The namespaces' own folder is in memory, where an fsync costs nothing.
    tempfile::env::override_temp_dir("/tmp".as_ref()).ok();
    let runtime = Runtime::new().map_err(Error::Runtime)?;
    let mut report = Report::default();
    if CASES.iter().any(|case| options.has_case(case.name)) {
        measure_sdks(options, &runtime, &mut report, &progress)?;
    }

    let _entered = runtime.enter();
    for case in IN_ONE_REGION.iter().filter(|case| options.has_case(case.name)) {
        progress(case.name);
        let nodes = harness::Options::default().nodes;
        outages::measure(case, nodes, options.outages, &mut report).inspect_err(|_| progress(&report.markdown()))?;
    }
    Ok(report)
}

/// Measures the cases of each SDK, with five peers of 100 shards each.
fn measure_sdks(options: &Options, runtime: &Runtime, report: &mut Report, progress: impl Fn(&str)) -> Result<()> {
    let mut mesh = Mesh::prepare(NODES, Some(Network::create(NODES + PEERS_MAX as u64)?), Vec::new())?;
    mesh.bootstrap()?;
    // Each victim's replacement has to be filled before the next round.
    mesh.mesh("config set rebalance.ramp=0s --yes".split(' ')).ok()?;
    for sdk in &options.sdks {
        for case in CASES.into_iter().filter(|case| options.has_case(case.name)) {
            let service = format!("{sdk:?}-{}", case.name).to_lowercase();
            progress(&service);
            let tally = runtime.block_on(async {
                let fleet = CrashingPeers::start(&mut mesh, service.clone(), *sdk, case.terms).await?;
                case.fault.repeat(fleet, options.rounds).await
            })?;
            progress(&format!("{service}: {tally:.2?}"));
            add_rows(report, &service, case, tally);
        }
    }
    Ok(())
}

fn add_rows(report: &mut Report, name: &str, case: Case, mut tally: Tally) {
    if case.fault == Fault::Poison {
        let (figure, limit) = (format!("{name}: crashes"), format!("≤ {CRASHES_MAX}"));
        return report.check(
            &figure,
            tally.crashes,
            &limit,
            (1..=CRASHES_MAX).contains(&tally.crashes),
        );
    }
    if case.limit_s == 0 {
        return report.check_zero(
            &format!("{name}: `stop` calls and moved keys"),
            tally.stops + tally.moves,
        );
    }
    tally.times.sort();
    let [median, p99] = [50, 99].map(|percent| tally.times[(tally.times.len() * percent).div_ceil(100) - 1]);
    let measured = format!("{:.2} s, {:.2} s", median.as_secs_f64(), p99.as_secs_f64());
    let (limit, holds) = (format!("< {} s", case.limit_s), p99 < Duration::from_secs(case.limit_s));
    report.check(&format!("{name}: median, p99"), measured, &limit, holds);
    match case.fault {
        Fault::Kill(_) => {}
        Fault::Restart => report.check_zero(&format!("{name}: moved keys"), tally.moves),
        _ => report.check_zero(&format!("{name}: keys with two owners"), tally.overlaps),
    }
}
