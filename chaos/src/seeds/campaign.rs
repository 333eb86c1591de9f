//! The long run over all scenarios. It records each finished seed, so it can be stopped and resumed at any time.
//!
//! The next seed goes to the scenario that has had the least time for its share so far. Cheap scenarios therefore run more seeds.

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
use crate::{scenarios::regions, seeds, world::report::flag};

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

    /// Returns its shares of the time. Services and the cluster together get three quarters.
    fn shares(self) -> u32 {
        match self {
            Self::Run | Self::Services | Self::Elastic => 3,
            Self::Failovers | Self::Rebalance | Self::Regions | Self::Scripts => 1,
        }
    }

    /// Returns the arguments of each simulation that a seed runs.
    fn commands(self) -> Vec<String> {
        let script = |script: &regions::Scenario| format!("regions{}", flag("scenario", Some(*script)));
        match self {
            Self::Scripts => regions::Scenario::value_variants().iter().map(script).collect(),
            Self::Elastic => vec!["services --elastic".to_owned()],
            Self::Failovers => vec!["services --regions".to_owned()],
            _ => vec![self.name().to_owned()],
        }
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
    /// Ends once the record has this many finished seeds, over the selected scenarios.
    #[arg(long, default_value_t = 5_000)]
    count: usize,
    /// Starts no seed after this many minutes. With 0, only prints the totals.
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

fn parse_code(text: &str) -> Result<String, &'static str> {
    let is_word = (1..=100).contains(&text.len()) && text.chars().all(|character| character.is_ascii_graphic());
    is_word
        .then(|| text.to_owned())
        .ok_or("expected one word, such as the output of `git rev-parse HEAD`")
}

/// Runs the missing seeds, and prints the totals. Returns true if no recorded seed of this code failed.
///
/// # Errors
/// The record or the output could not be written, or a process could not be started.
pub fn run(options: &Options, out: &mut (impl Write + Send)) -> io::Result<bool> {
    run_with(options, out, seeds::run_one)
}

fn run_with(
    options: &Options,
    out: &mut (impl Write + Send),
    simulate: impl Fn(&[&str], u64) -> io::Result<Output> + Sync,
) -> io::Result<bool> {
    let (began, limit) = (Instant::now(), Duration::from_secs(u64::from(options.minutes) * 60));
    let ledger = Ledger::open(&options.record, &options.code)?;
    let taken = ledger
        .entries()
        .iter()
        .map(|entry| (entry.command.clone(), entry.seed))
        .collect();
    let shared = Mutex::new((
        Queue {
            options,
            ledger,
            taken,
            running: 0,
        },
        out,
    ));
    seeds::in_parallel(options.jobs, || {
        while began.elapsed() < limit {
            let Some((scenario, command, seed)) = shared.lock().0.take() else {
                break;
            };
            let started = Instant::now();
            let output = simulate(&command.split(' ').collect::<Vec<_>>(), seed)?;
            let entry = Entry {
                scenario: scenario.name().to_owned(),
                command,
                seed,
                time: started.elapsed(),
                verdict: seeds::verdict(&output).to_owned(),
            };
            let (queue, out) = &mut *shared.lock();
            writeln!(out, "{entry}")?;
            if !output.status.success() {
                out.write_all(&[output.stdout, output.stderr].concat())?;
            }
            queue.running -= 1;
            queue.ledger.add(entry)?;
        }
        Ok(())
    })?;
    let (queue, out) = shared.into_inner();
    write_totals(out, options, queue.ledger.entries())
}

/// Chooses the next simulation.
struct Queue<'a> {
    options: &'a Options,
    ledger: Ledger,
    /// The commands and seeds that have finished or are running.
    taken: BTreeSet<(String, u64)>,
    running: usize,
}

impl Queue<'_> {
    fn take(&mut self) -> Option<(Scenario, String, u64)> {
        let Options {
            scenarios, count, from, ..
        } = self.options;
        let entries = |scenario: Scenario| {
            let all = self.ledger.entries().iter();
            all.filter(move |entry| entry.scenario == scenario.name())
        };
        let distinct: BTreeSet<_> = scenarios.iter().copied().collect();
        if distinct.iter().flat_map(|scenario| entries(*scenario)).count() + self.running >= *count {
            return None;
        }
        let time =
            |scenario: &Scenario| entries(*scenario).map(|entry| entry.time).sum::<Duration>() / scenario.shares();
        let scenario = distinct.into_iter().min_by_key(time)?;
        let commands = scenario.commands();
        let mut all = (*from..=u64::MAX).flat_map(|seed| commands.iter().map(move |command| (command.clone(), seed)));
        let (command, seed) = all.find(|next| self.taken.insert(next.clone()))?;
        self.running += 1;
        Some((scenario, command, seed))
    }
}

/// Writes a table of the seeds, and lists those that did not hold. Returns true if none failed.
fn write_totals(out: &mut impl Write, options: &Options, entries: &[Entry]) -> io::Result<bool> {
    writeln!(out, "\ncode {}\n", options.code)?;
    writeln!(
        out,
        "| scenario | seeds | held | failed | minutes |\n|---|---|---|---|---|"
    )?;
    let scenarios = Scenario::value_variants().iter().map(|scenario| Some(scenario.name()));
    for name in scenarios.chain([None]) {
        let own = || {
            entries
                .iter()
                .filter(|entry| name.is_none_or(|name| entry.scenario == name))
        };
        let (seeds, held) = (own().count(), own().filter(|entry| entry.has_held()).count());
        let minutes = own().map(|entry| entry.time).sum::<Duration>().as_secs_f64() / 60.0;
        let failed = seeds - held;
        let name = name.unwrap_or("all");
        writeln!(out, "| {name} | {seeds} | {held} | {failed} | {minutes:.1} |")?;
    }

    for entry in entries.iter().filter(|entry| !entry.has_held()) {
        writeln!(out, "{entry}")?;
    }
    Ok(entries.iter().all(Entry::has_held))
}
