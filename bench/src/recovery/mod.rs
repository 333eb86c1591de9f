//! The time from a peer's failure until a router's calls for all its keys succeed again.

mod fleet;
pub mod peer;

use std::time::{Duration, Instant};

use harness::Mesh;
use rustix::process::Signal;

use self::fleet::{Fleet, Sdk, Terms};
use crate::{Error, Result, report::Report};

/// The time between two faults. The crash brake holds shards back after an earlier crash.
const REST: Duration = Duration::from_secs(6);

/// The sizes of the measurements.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    /// The SDKs of the peers.
    #[arg(long, value_delimiter = ',', default_values = ["rust", "python"])]
    sdks: Vec<Sdk>,
    /// Faults of each kind.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    rounds: u16,
}

/// One kind of fault, and its limit in seconds.
struct Case {
    name: &'static str,
    terms: Terms,
    signal: Signal,
    victims: usize,
    limit_s: u64,
}

const fn case(
    name: &'static str,
    (lease_s, restart_wait_s): (u64, u64),
    signal: Signal,
    victims: usize,
    limit_s: u64,
) -> Case {
    let terms = Terms {
        lease_s,
        restart_wait_s,
    };
    Case {
        name,
        terms,
        signal,
        victims,
        limit_s,
    }
}

const CASES: [Case; 5] = [
    case("`kill -9`", (10, 0), Signal::KILL, 1, 1),
    case("`kill -9` of two peers", (10, 0), Signal::KILL, 2, 1),
    case("`SIGSTOP`", (10, 0), Signal::STOP, 1, 13),
    case("`SIGSTOP`, lease of 3 s", (3, 0), Signal::STOP, 1, 4),
    case("restart in place, from `join`", (10, 60), Signal::KILL, 1, 1),
];

/// Measures each case on three nodes, with five peers of 100 shards each. Failure detection has its default settings.
///
/// # Errors
/// A mesh or a peer does not start, or keys stay unserved for a minute.
pub fn run(options: &Options, progress: impl Fn(&str)) -> Result<Report> {
    let runtime = tokio::runtime::Runtime::new().map_err(Error::Runtime)?;
    let mesh = Mesh::start(harness::Options::default())?;
    // Each victim's replacement has to be filled before the next round.
    mesh.mesh("config set rebalance.ramp=0s --yes".split(' ')).ok()?;
    let mut report = Report::default();
    for sdk in &options.sdks {
        for (number, case) in CASES.iter().enumerate() {
            let figure = format!("{sdk:?}: {}", case.name);
            progress(&figure);
            let (mut times, moves) = runtime.block_on(async {
                let fleet = Fleet::start(&mesh, format!("{sdk:?}{number}").to_lowercase(), *sdk, case.terms).await?;
                measure(fleet, case, options.rounds).await
            })?;
            times.sort();
            let [median, p99] = [50, 99].map(|percent| times[(times.len() * percent).div_ceil(100) - 1].as_secs_f64());
            let (measured, limit) = (format!("{median:.2} s, {p99:.2} s"), format!("< {} s", case.limit_s));
            report.check(
                &format!("{figure}: median, p99"),
                measured,
                &limit,
                p99 < case.limit_s as f64,
            );
            if case.terms.restart_wait_s > 0 {
                report.check_zero(&format!("{sdk:?}: shards that moved in those restarts"), moves);
            }
        }
    }
    Ok(report)
}

/// Returns the time of each round, and the number of keys that got another peer.
async fn measure(mut fleet: Fleet<'_>, case: &Case, rounds: u16) -> Result<(Vec<Duration>, usize)> {
    let (mut times, mut moves) = (Vec::new(), 0);
    for _ in 0..rounds {
        // The fault falls on any point of the heartbeat interval.
        let rest = REST + (REST / 3).mul_f64(rand::random());
        tokio::join!(fleet.wait_until_even(), tokio::time::sleep(rest)).0?;
        let mut victims = fleet.take_oldest(case.victims);
        let keys = fleet.keys_of(&victims);
        let mut start = Instant::now();
        for victim in &mut victims {
            victim.process.signal(case.signal)?;
        }
        if case.terms.restart_wait_s > 0 {
            fleet.add(Some(victims[0].name.clone()))?;
            start = Instant::now();
        }
        fleet.call_all(&keys).await?;
        times.push(start.elapsed());
        moves += keys.len().saturating_sub(fleet.keys_of(&victims).len());
        drop(victims);
        fleet.fill_up()?;
    }
    Ok((times, moves))
}
