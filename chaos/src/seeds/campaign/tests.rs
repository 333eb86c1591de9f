#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;

use tempfile::NamedTempFile;

use super::*;
use crate::seeds::tests::output;

fn options(record: &NamedTempFile, count: usize, scenarios: &[Scenario]) -> Options {
    Options {
        record: record.path().to_owned(),
        code: "new".to_owned(),
        count,
        minutes: 1,
        from: 0,
        jobs: 1,
        scenarios: scenarios.to_vec(),
    }
}

fn record(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    file
}

/// Runs simulations that fail for seed 2. Returns the verdict, the started commands and the output.
fn play(options: &Options) -> (bool, Vec<String>, String) {
    let (started, mut out) = (Mutex::new(Vec::new()), Vec::new());
    let passed = run_with(options, Tolerance::default(), &mut out, |arguments, seed| {
        started.lock().push(format!("{} {seed}", arguments.join(" ")));
        Ok(output(i32::from(seed == 2), seed != 2))
    });
    (passed.unwrap(), started.into_inner(), String::from_utf8(out).unwrap())
}

#[test]
fn resumed_run_skips_the_finished_seeds_of_its_code_and_remembers_failures() {
    let file = record("old\trun\trun\t0\t9\tVIOLATED\r\nnew\trun\trun\t1\t9\theld\nnew\trun\trun\t0\t9\the");
    let (passed, started, _) = play(&options(&file, 2, &[Scenario::Run]));
    assert!(passed);
    assert_eq!(started, ["run 0"]);

    let (passed, started, out) = play(&options(&file, 4, &[Scenario::Run]));
    assert!(
        !passed && out.contains("run --seed 2: VIOLATED (second)\n  invariant first"),
        "{out}"
    );
    assert_eq!(started, ["run 2", "run 3"]);

    let out_of_time = Options {
        minutes: 0,
        ..options(&file, 9, &[Scenario::Run])
    };
    let (passed, started, out) = play(&out_of_time);
    assert!(!passed && started.is_empty());
    assert!(
        out.contains("| run | 4 | 3 |") && out.ends_with("FAILED      meshkit-chaos run --seed 2: VIOLATED (second)\n"),
        "{out}"
    );
}

#[test]
fn simulations_do_not_depend_on_the_time_that_earlier_ones_took() {
    for services_ms in [1, 3_600_000] {
        let file = record(&format!("new\tservices\tservices\t0\t{services_ms}\theld\n"));
        let (_, started, _) = play(&options(&file, 5, &[Scenario::Services, Scenario::Regions]));
        assert_eq!(started, ["regions 0", "services 1", "services 2", "regions 1"]);
    }
}

#[test]
fn scripts_take_turns_and_the_first_seed_chooses_the_first() {
    let scripts = regions::Scenario::value_variants().len();
    let (_, started, _) = play(&options(&record(""), scripts + 1, &[Scenario::Scripts]));
    assert_eq!(started[1], "regions --scenario emergency 0");
    assert_eq!(started[scripts..], ["regions --scenario planned 1"]);

    let first = Scenario::Scripts.simulation(1, 0);
    assert_eq!((&*first.command, first.seed), ("regions --scenario emergency", 1));
}

#[test]
fn campaign_that_runs_out_of_time_passes_only_if_every_scenario_has_run() {
    let file = record("new\trun\trun\t0\t9\theld\n");
    let out_of_time = |scenarios| {
        play(&Options {
            minutes: 0,
            ..options(&file, 9, scenarios)
        })
    };

    let (passed, _, out) = out_of_time(&[Scenario::Run]);
    assert!(passed && out.ends_with("the time sufficed for 1 of 9 seeds\n"), "{out}");

    let (passed, _, out) = out_of_time(&[Scenario::Run, Scenario::Regions]);
    assert!(!passed && out.contains("no seed of regions has run"), "{out}");
}

#[test]
fn wrong_report_is_listed_and_passes_only_while_it_is_tolerated() {
    let (file, mut out) = (record(""), Vec::new());
    let options = options(&file, 1, &[Scenario::Run]);
    let passed = run_with(
        &options,
        Tolerance { tolerate_reports: true },
        &mut out,
        |arguments, _| {
            assert_eq!(arguments, ["run", "--tolerate-reports"]);
            Ok(output(0, false))
        },
    );
    assert!(passed.unwrap());
    assert!(out.ends_with(b"\ntolerated   meshkit-chaos run --seed 0: wrong report (second)\n"));

    let (passed, started, _) = play(&options);
    assert!(!passed && started.is_empty());
}

#[test]
fn foreign_or_locked_file_is_refused_and_left_unchanged() {
    let refusal = |file: &NamedTempFile| Ledger::open(file.path(), "new").err().unwrap().to_string();
    for text in ["notes\nmore", "notes"] {
        let file = record(text);
        assert!(refusal(&file).ends_with("line 1 is not a finished seed"));
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
    let file = record("");
    let _running = Ledger::open(file.path(), "new").unwrap();
    assert!(refusal(&file).ends_with("another run has locked it"));
}
