//! Runs each planted bug's scenario on seeds from 0, until an invariant catches the bug.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use parking_lot::Mutex;

use super::Plant;
use crate::{seeds, world::report::violated_invariants};

/// The first seed on which invariants caught a bug.
#[derive(Debug, PartialEq, Eq)]
pub struct Catch {
    seed: u64,
    invariants: Vec<String>,
}

/// A bug with its catch, or with `None` if it was missed.
pub type Row = (Plant, Option<Catch>);

/// The result of one simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    /// Every invariant held. Coverage may have been low.
    Held,
    /// These invariants were violated.
    Violated(Vec<String>),
    /// The simulation panicked or failed, so no invariant judged it.
    Unjudged,
}

impl Verdict {
    fn of(exit_code: Option<i32>, report: &str) -> Self {
        let invariants = violated_invariants(report);
        match exit_code {
            Some(0 | 3) => Self::Held,
            Some(1) if !invariants.is_empty() => Self::Violated(invariants),
            _ => Self::Unjudged,
        }
    }
}

/// Runs one seed in its own process, and reports it on stderr.
fn simulate(arguments: &[&str], seed: u64) -> io::Result<Verdict> {
    let mut verdict = Verdict::Unjudged;
    seeds::run(seed, 1, 1, arguments, |_, output| {
        verdict = Verdict::of(output.status.code(), &String::from_utf8_lossy(&output.stdout));
    })?;
    writeln!(io::stderr(), "{} --seed {seed}: {verdict:?}", arguments.join(" "))?;
    Ok(verdict)
}

/// Tries up to `seeds_max` seeds for each bug, and works on `jobs` bugs at a time.
///
/// # Errors
/// A process could not be started, or a seed fails without a planted bug.
pub fn run(plants: &[Plant], seeds_max: u64, jobs: usize) -> io::Result<Vec<Row>> {
    let hunt = Hunt::new(seeds_max, simulate);
    let (next, rows) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    let work = || -> io::Result<()> {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(plant) = plants.get(index) else { return Ok(()) };
            let catch = hunt.catch(plant)?;
            rows.lock().insert(index, (*plant, catch));
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().map_err(|_| io::Error::other("a runner panicked"))?)
    })?;
    Ok(rows.into_inner().into_values().collect())
}

struct Hunt<F> {
    seeds_max: u64,
    simulate: F,
    /// The scenarios and seeds that hold without a bug.
    sound: Mutex<Vec<(&'static str, u64)>>,
}

impl<F: Fn(&[&str], u64) -> io::Result<Verdict>> Hunt<F> {
    fn new(seeds_max: u64, simulate: F) -> Self {
        Self {
            seeds_max,
            simulate,
            sound: Mutex::default(),
        }
    }

    fn catch(&self, plant: &Plant) -> io::Result<Option<Catch>> {
        let arguments = Vec::from_iter(plant.scenario.split(' ').chain(["--plant", plant.name]));
        for seed in 0..self.seeds_max {
            if let Verdict::Violated(invariants) = (self.simulate)(&arguments, seed)? {
                self.check_sound(plant.scenario, seed)?;
                return Ok(Some(Catch { seed, invariants }));
            }
        }
        Ok(None)
    }

    /// A violation proves nothing about a bug if the seed also fails without it.
    fn check_sound(&self, scenario: &'static str, seed: u64) -> io::Result<()> {
        if self.sound.lock().contains(&(scenario, seed)) {
            return Ok(());
        }
        if (self.simulate)(&Vec::from_iter(scenario.split(' ')), seed)? != Verdict::Held {
            return Err(io::Error::other(format!(
                "cannot judge the planted bugs: `{scenario} --seed {seed}` fails without one"
            )));
        }
        self.sound.lock().push((scenario, seed));
        Ok(())
    }
}

/// Writes a table of the bugs and their catches.
///
/// # Errors
/// The output could not be written.
pub fn write_table(out: &mut impl Write, rows: &[Row]) -> io::Result<()> {
    writeln!(
        out,
        "| planted bug | effect | scenario | caught by | seeds until caught |"
    )?;
    writeln!(out, "|---|---|---|---|---|")?;
    for (Plant { scenario, name, effect }, catch) in rows {
        let result = match catch {
            Some(Catch { seed, invariants }) => format!("`{}` | {}", invariants.join("`, `"), seed + 1),
            None => "**missed** | –".to_owned(),
        };
        writeln!(out, "| `{name}` | {effect} | `{scenario}` | {result} |")?;
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::world::{findings::Findings, report::write_findings};

    const BUG: Plant = Plant::new("run", "bug", "It is wrong.");

    fn violated() -> Verdict {
        Verdict::Violated(vec!["second".to_owned()])
    }

    #[test]
    fn only_a_violated_invariant_counts_as_a_catch() {
        let mut failed = Findings::default();
        failed.check(false, || "invariant third: VIOLATED".to_owned());
        let mut report = Vec::new();
        write_findings(&mut report, &[("first", Findings::default()), ("second", failed)], &[]).unwrap();
        let report = String::from_utf8(report).unwrap();
        assert_eq!(Verdict::of(Some(1), &report), violated());
        assert_eq!(Verdict::of(Some(3), "  GAP: fault did not fire"), Verdict::Held);
        for (exit_code, report) in [(Some(1), ""), (Some(101), report.as_str()), (None, report.as_str())] {
            assert_eq!(Verdict::of(exit_code, report), Verdict::Unjudged);
        }
    }

    #[test]
    fn table_counts_the_seeds_until_the_first_violation_or_shows_a_miss() {
        let simulate = |arguments: &[&str], seed| {
            Ok(match (arguments.contains(&"--plant"), seed) {
                (true, 1) => Verdict::Unjudged,
                (true, 2..) => violated(),
                _ => Verdict::Held,
            })
        };
        let rows = [9, 2].map(|seeds_max| (BUG, Hunt::new(seeds_max, simulate).catch(&BUG).unwrap()));
        let mut table = Vec::new();
        write_table(&mut table, &rows).unwrap();
        assert_eq!(
            String::from_utf8(table).unwrap().lines().skip(2).collect::<Vec<_>>(),
            [
                "| `bug` | It is wrong. | `run` | `second` | 3 |",
                "| `bug` | It is wrong. | `run` | **missed** | – |"
            ]
        );
    }

    #[test]
    fn seed_that_also_fails_without_the_bug_is_an_error() {
        let error = Hunt::new(1, |_: &[&str], _| Ok(violated())).catch(&BUG).unwrap_err();
        assert!(
            error.to_string().contains("`run --seed 0` fails without one"),
            "{error}"
        );
    }
}
