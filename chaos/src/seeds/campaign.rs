//! The long run over all scenarios. It records each finished seed, so it can be stopped and resumed at any time.
//!
//! The first seed and the count determine the list of simulations. The time limit can only cut that list short, so a
//! fast machine runs no seed that a slow one would not reach with more time.

mod ledger;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    io::{self, Write},
    path::PathBuf,
    process::Output,
    time::{Duration, Instant},
};

use clap::ValueEnum;
use parking_lot::Mutex;

use self::ledger::{Entry, Ledger};
use crate::{
    scenarios::regions,
    seeds::{self, Ending},
    world::{outcome::Tolerance, report::flag},
};

/// A scenario of the long run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Scenario {
    /// One cluster: `run`.
    Run,
    /// `services`.
    Services,
    /// `services --elastic`.
    Elastic,
    /// `services --regions`.
    Failovers,
    /// `rebalance`.
    Rebalance,
    /// `regions` with all faults.
    Regions,
    /// The scripts of `regions`, in turn.
    Scripts,
}

impl Scenario {
    fn name(self) -> &'static str {
        match self {
            Self::Run => "run",
            Self::Services => "services",
            Self::Elastic => "elastic",
            Self::Failovers => "failovers",
            Self::Rebalance => "rebalance",
            Self::Regions => "regions",
            Self::Scripts => "scripts",
        }
    }

    /// Returns the number of its simulations in each round.
    fn per_round(self) -> u64 {
        match self {
            Self::Run | Self::Scripts => 3,
            Self::Services | Self::Elastic => 2,
            Self::Failovers | Self::Rebalance | Self::Regions => 1,
        }
    }

    /// Returns its simulation with this number, in a campaign whose first seed is `from`.
    fn simulation(self, from: u64, number: u64) -> Simulation {
        let command = match self {
            Self::Scripts => {
                // A short campaign plays only some scripts, so its first seed chooses where they begin.
                let scripts = regions::Scenario::value_variants();
                let index = from.wrapping_add(number) % scripts.len() as u64;
                format!("regions{}", flag("scenario", Some(scripts[index as usize])))
            }
            Self::Elastic => "services --elastic".to_owned(),
            Self::Failovers => "services --regions".to_owned(),
            Self::Run | Self::Services | Self::Rebalance | Self::Regions => self.name().to_owned(),
        };
        let lap = match self {
            Self::Scripts => number / regions::Scenario::value_variants().len() as u64,
            _ => number,
        };
        Simulation {
            scenario: self,
            command,
            seed: from.wrapping_add(lap),
        }
    }
}

/// One run of a campaign.
struct Simulation {
    scenario: Scenario,
    /// The program's arguments, without the seed.
    command: String,
    seed: u64,
}

impl Simulation {
    fn entry<'a>(&self, ledger: &'a Ledger) -> Option<&'a Entry> {
        let mut entries = ledger.entries().iter();
        entries.find(|entry| entry.command == self.command && entry.seed == self.seed)
    }
}

/// The parameters of a long run.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    /// The file that lists the finished seeds. It is created or continued.
    #[arg(long)]
    record: PathBuf,
    /// A name for the sources of this program, such as their checksum. Seeds recorded under other names do not count.
    #[arg(long, alias = "commit", value_parser = parse_code)]
    code: String,
    /// The number of simulations, over the selected scenarios.
    #[arg(long, default_value_t = 5_000)]
    count: usize,
    /// Starts no seed after this many minutes, and fails if a scenario has had none. With 0, only prints the totals.
    #[arg(long, default_value_t = 60)]
    minutes: u32,
    /// The first seed of each scenario.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// The number of seeds that run at once.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// The scenarios to run, separated by commas.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "run,services,elastic,failovers,rebalance,regions,scripts"
    )]
    scenarios: Vec<Scenario>,
}

impl Options {
    /// Returns the simulations in their order: rounds, in which the scenarios take turns.
    fn simulations(&self) -> Vec<Simulation> {
        let scenarios = BTreeSet::from_iter(self.scenarios.iter().copied());
        let turns = scenarios
            .iter()
            .flat_map(|&one| (0..one.per_round()).map(move |turn| (turn, one)));
        let turns = BTreeSet::from_iter(turns);

        let round = |round: u64| {
            let simulation =
                move |&(turn, one): &(u64, Scenario)| one.simulation(self.from, round * one.per_round() + turn);
            turns.iter().map(simulation)
        };
        (0..self.count as u64).flat_map(round).take(self.count).collect()
    }
}

fn parse_code(text: &str) -> Result<String, &'static str> {
    let is_word = (1..=100).contains(&text.len()) && text.chars().all(|character| character.is_ascii_graphic());
    is_word
        .then(|| text.to_owned())
        .ok_or("expected one word, such as the output of `git rev-parse HEAD`")
}

/// Runs the missing seeds, and prints the totals. Returns true if every scenario has run, and no recorded seed failed.
///
/// # Errors
/// The record or the output could not be written, or a process could not be started.
pub fn run(options: &Options, tolerance: Tolerance, out: &mut (impl Write + Send)) -> io::Result<bool> {
    run_with(options, tolerance, out, seeds::run_one)
}

fn run_with(
    options: &Options,
    tolerance: Tolerance,
    out: &mut (impl Write + Send),
    simulate: impl Fn(&[&str], u64) -> io::Result<Output> + Sync,
) -> io::Result<bool> {
    let (began, limit) = (Instant::now(), Duration::from_secs(u64::from(options.minutes) * 60));
    let (simulations, ledger) = (options.simulations(), Ledger::open(&options.record, &options.code)?);
    let missing = Vec::from_iter(simulations.iter().filter(|one| one.entry(&ledger).is_none()));
    let (queue, results) = (Mutex::new(missing.into_iter()), Mutex::new((ledger, out)));

    seeds::in_parallel(options.jobs, || {
        while began.elapsed() < limit {
            let Some(next) = queue.lock().next() else { break };
            let arguments = Vec::from_iter(next.command.split(' ').chain(tolerance.flag()));
            let started = Instant::now();
            let output = simulate(&arguments, next.seed)?;
            let entry = Entry {
                scenario: next.scenario.name().to_owned(),
                command: next.command.clone(),
                seed: next.seed,
                time: started.elapsed(),
                verdict: Ending::of(&output).to_string(),
            };

            let (ledger, out) = &mut *results.lock();
            writeln!(out, "{entry}")?;
            if !entry.has_held() {
                out.write_all(&[output.stdout, output.stderr].concat())?;
            }
            ledger.add(entry)?;
        }
        Ok(())
    })?;

    let (ledger, out) = results.into_inner();
    let entries = Vec::from_iter(simulations.iter().filter_map(|one| one.entry(&ledger)));
    write_totals(out, &options.code, &entries)?;
    conclude(out, options, tolerance, &entries)
}

/// Writes a table of the finished seeds.
fn write_totals(out: &mut impl Write, code: &str, entries: &[&Entry]) -> io::Result<()> {
    writeln!(out, "\ncode {code}\n")?;
    writeln!(out, "| scenario | seeds | held | minutes |\n|---|---|---|---|")?;
    let scenarios = Scenario::value_variants().iter().map(|scenario| Some(scenario.name()));
    for name in scenarios.chain([None]) {
        let own = || {
            entries
                .iter()
                .filter(|entry| name.is_none_or(|name| entry.scenario == name))
        };
        let (seeds, held) = (own().count(), own().filter(|entry| entry.has_held()).count());
        let minutes = own().map(|entry| entry.time).sum::<Duration>().as_secs_f64() / 60.0;
        let name = name.unwrap_or("all");
        writeln!(out, "| {name} | {seeds} | {held} | {minutes:.1} |")?;
    }
    Ok(())
}

/// Lists the seeds that did not hold, and what the time limit has cut off. Returns true if the campaign has passed.
fn conclude(out: &mut impl Write, options: &Options, tolerance: Tolerance, entries: &[&Entry]) -> io::Result<bool> {
    let mut has_passed = true;
    if entries.len() < options.count {
        writeln!(
            out,
            "the time sufficed for {} of {} seeds",
            entries.len(),
            options.count
        )?;
    }
    for name in options.scenarios.iter().map(|scenario| scenario.name()) {
        if entries.iter().all(|entry| entry.scenario != name) {
            writeln!(out, "FAILED      no seed of {name} has run: raise --minutes or --count")?;
            has_passed = false;
        }
    }

    for entry in entries.iter().filter(|entry| !entry.has_held()) {
        // `./check` copies the lines that begin with `tolerated` into its summary.
        let is_tolerated = tolerance.tolerate_reports && entry.verdict.starts_with(Ending::TOLERATED);
        let label = if is_tolerated { "tolerated" } else { "FAILED" };
        writeln!(out, "{label:<12}meshkit-chaos {entry}")?;
        has_passed &= is_tolerated;
    }
    Ok(has_passed)
}
