//! Runs each planted bug on its stored seed, or searches for a seed on which an invariant catches it.
//!
//! All these runs tolerate wrong reports. A bug in safety has to fail such a run, and a bug in the reports has to be
//! listed by a run that passes. So the planted bugs also prove that each invariant declares the right subject.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use parking_lot::Mutex;

use super::{Plant, stored::StoredSeeds};
use crate::{
    seeds::{self, Ending},
    world::{findings::Subject, outcome::Tolerance},
};

const TOLERANCE: Tolerance = Tolerance { tolerate_reports: true };

/// A seed on which invariants caught a bug.
#[derive(Debug, PartialEq, Eq)]
pub struct Catch {
    seed: u64,
    invariants: Vec<String>,
}

/// A bug with its catch, or with `None` if it was missed.
pub type Row = (Plant, Option<Catch>);

/// Runs one seed in its own process, and reports it on stderr.
fn simulate(arguments: &[&str], seed: u64) -> io::Result<Ending> {
    let arguments = Vec::from_iter(arguments.iter().copied().chain(TOLERANCE.flag()));
    let ending = Ending::of(&seeds::run_one(&arguments, seed)?);
    writeln!(io::stderr(), "{} --seed {seed}: {ending}", arguments.join(" "))?;
    Ok(ending)
}

/// Tries each bug on its stored seed, and then on the seeds below `search_below`. Works on `jobs` bugs at a time.
///
/// # Errors
/// A process could not be started, a seed could not be stored, or a seed fails without a planted bug.
pub fn run(plants: &[Plant], stored: StoredSeeds, search_below: u64, jobs: usize) -> io::Result<Vec<Row>> {
    let hunt = Hunt::new(stored, search_below, simulate);
    let (queue, rows) = (Mutex::new(plants.iter().enumerate()), Mutex::new(BTreeMap::new()));
    seeds::in_parallel(jobs, || {
        loop {
            let Some((index, plant)) = queue.lock().next() else {
                return Ok(());
            };
            let catch = hunt.catch(plant)?;
            rows.lock().insert(index, (*plant, catch));
        }
    })?;
    Ok(rows.into_inner().into_values().collect())
}

struct Hunt<F> {
    stored: Mutex<StoredSeeds>,
    search_below: u64,
    simulate: F,
    /// The endings of scenarios and seeds without a bug. Many bugs share a seed.
    controls: Mutex<BTreeMap<(&'static str, u64), Ending>>,
}

impl<F: Fn(&[&str], u64) -> io::Result<Ending>> Hunt<F> {
    fn new(stored: StoredSeeds, search_below: u64, simulate: F) -> Self {
        Self {
            stored: Mutex::new(stored),
            search_below,
            simulate,
            controls: Mutex::default(),
        }
    }

    fn catch(&self, plant: &Plant) -> io::Result<Option<Catch>> {
        let arguments = Vec::from_iter(plant.scenario.split(' ').chain(["--plant", plant.name]));
        let stored = self.stored.lock().get(plant.name);
        let others = (0..self.search_below).filter(|seed| Some(*seed) != stored);

        for seed in stored.into_iter().chain(others) {
            let ((Subject::Safety, Ending::Violated(invariants)) | (Subject::Reports, Ending::Tolerated(invariants))) =
                (plant.subject, (self.simulate)(&arguments, seed)?)
            else {
                continue;
            };
            if self.holds_without_bug(plant.scenario, seed)? {
                self.stored.lock().store(plant.name, seed)?;
                return Ok(Some(Catch { seed, invariants }));
            }
        }
        Ok(None)
    }

    /// A violation proves nothing about a bug if the seed also has one without it.
    fn holds_without_bug(&self, scenario: &'static str, seed: u64) -> io::Result<bool> {
        let known = self.controls.lock().get(&(scenario, seed)).cloned();
        let ending = match known {
            Some(ending) => ending,
            None => (self.simulate)(&Vec::from_iter(scenario.split(' ')), seed)?,
        };
        self.controls.lock().insert((scenario, seed), ending.clone());

        match ending {
            Ending::Held | Ending::LowCoverage => Ok(true),
            Ending::Tolerated(_) => Ok(false),
            Ending::Violated(_) | Ending::Died => Err(io::Error::other(format!(
                "cannot judge the planted bugs: `{scenario} --seed {seed}` fails without one"
            ))),
        }
    }
}

/// Writes a table of the bugs and their catches.
///
/// # Errors
/// The output could not be written.
pub fn write_table(out: &mut impl Write, rows: &[Row]) -> io::Result<()> {
    writeln!(out, "| planted bug | effect | scenario | caught by | seed |")?;
    writeln!(out, "|---|---|---|---|---|")?;
    for (plant, catch) in rows {
        let result = match catch {
            Some(Catch { seed, invariants }) => format!("`{}` | {seed}", invariants.join("`, `")),
            None => "**missed** | –".to_owned(),
        };
        writeln!(
            out,
            "| `{}` | {} | `{}` | {result} |",
            plant.name, plant.effect, plant.scenario
        )?;
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;

    use tempfile::NamedTempFile;

    use super::*;

    const BUG: Plant = Plant::new("run", "bug", "It is wrong.");

    fn second() -> Vec<String> {
        vec!["second".to_owned()]
    }

    /// With the bug, seed 1 dies, seed 2 has only a wrong report, and all later seeds fail.
    fn simulate(arguments: &[&str], seed: u64) -> Ending {
        match (arguments.contains(&"--plant"), seed) {
            (true, 1) => Ending::Died,
            (true, 2) => Ending::Tolerated(second()),
            (true, 3..) => Ending::Violated(second()),
            _ => Ending::Held,
        }
    }

    /// Returns the catch, the seeds that ran, and the seed that is stored afterwards.
    fn hunt(plant: Plant, stored: &str, search_below: u64) -> (Option<Catch>, Vec<u64>, Option<u64>) {
        let (file, seeds) = (NamedTempFile::new().unwrap(), Mutex::new(Vec::new()));
        fs::write(&file, stored).unwrap();
        let read = || StoredSeeds::read(file.path()).unwrap();
        let record = |arguments: &[&str], seed| {
            seeds.lock().push(seed);
            Ok(simulate(arguments, seed))
        };

        let catch = Hunt::new(read(), search_below, record).catch(&plant).unwrap();
        (catch, seeds.into_inner(), read().get(plant.name))
    }

    fn catch_if_every_run_is(ending: &Ending, plant: Plant) -> io::Result<Option<Catch>> {
        let file = NamedTempFile::new()?;
        Hunt::new(StoredSeeds::read(file.path())?, 1, |_: &[&str], _| Ok(ending.clone())).catch(&plant)
    }

    #[test]
    fn stored_seed_needs_two_runs_and_no_other_seed_is_tried_without_a_search() {
        let (caught, seeds, _) = hunt(BUG, "bug 7\n", 0);
        assert_eq!(seeds, [7, 7]);
        let (missed, seeds, stored) = hunt(BUG, "bug 0\n", 0);
        assert_eq!((seeds, stored), (vec![0], Some(0)));

        let mut table = Vec::new();
        write_table(&mut table, &[(BUG, caught), (BUG, missed)]).unwrap();
        assert_eq!(
            String::from_utf8(table).unwrap().lines().skip(2).collect::<Vec<_>>(),
            [
                "| `bug` | It is wrong. | `run` | `second` | 7 |",
                "| `bug` | It is wrong. | `run` | **missed** | – |"
            ]
        );
    }

    #[test]
    fn search_stores_the_first_seed_whose_ending_fits_the_subject_of_the_bug() {
        let (_, seeds, stored) = hunt(BUG, "bug 1\n", 9);
        assert_eq!((seeds, stored), (vec![1, 0, 2, 3, 3], Some(3)));

        let (_, seeds, stored) = hunt(BUG.in_reports(), "bug 7\n", 9);
        assert_eq!((seeds, stored), (vec![7, 0, 1, 2, 2], Some(2)));
    }

    #[test]
    fn seed_that_also_fails_without_the_bug_is_an_error() {
        let error = catch_if_every_run_is(&Ending::Violated(second()), BUG).unwrap_err();
        assert!(
            error.to_string().contains("`run --seed 0` fails without one"),
            "{error}"
        );
    }

    #[test]
    fn report_that_is_also_wrong_without_the_bug_is_no_catch() {
        let catch = catch_if_every_run_is(&Ending::Tolerated(second()), BUG.in_reports());
        assert_eq!(catch.unwrap(), None);
    }
}
