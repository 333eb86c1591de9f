#![allow(clippy::unwrap_used, reason = "tests")]

use std::{fs, os::unix::process::ExitStatusExt, process::ExitStatus};

use tempfile::NamedTempFile;

use super::*;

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
    let passed = run_with(options, &mut out, |arguments, seed| {
        started.lock().push(format!("{} {seed}", arguments.join(" ")));
        Ok(Output {
            status: ExitStatus::from_raw(i32::from(seed == 2) << 8),
            stdout: b"the report\n".to_vec(),
            stderr: Vec::new(),
        })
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
    assert!(!passed && out.contains("run --seed 2: VIOLATED\nthe report\n"), "{out}");
    assert_eq!(started, ["run 2", "run 3"]);

    let out_of_time = Options {
        minutes: 0,
        ..options(&file, 9, &[Scenario::Run])
    };
    let (passed, started, out) = play(&out_of_time);
    assert!(!passed && started.is_empty());
    assert!(
        out.contains("| run | 4 | 3 | 1 |") && out.ends_with("run --seed 2: VIOLATED\n"),
        "{out}"
    );
}

#[test]
fn scenario_with_the_least_time_runs_next_and_scripts_take_turns() {
    let file = record("new\trun\trun\t0\t3600000\theld\n");
    let scripts = Scenario::Scripts.commands().len();
    let (_, started, _) = play(&options(&file, scripts + 2, &[Scenario::Run, Scenario::Scripts]));
    assert_eq!(started[1], "regions --scenario emergency 0");
    assert_eq!(started[scripts..], ["regions --scenario planned 1"]);
}

#[test]
fn services_get_three_times_the_time_of_regions() {
    for (services_ms, next) in [(2_900, "services 1"), (3_100, "regions 1")] {
        let file = record(&format!(
            "new\tservices\tservices\t0\t{services_ms}\theld\nnew\tregions\tregions\t0\t1000\theld\n"
        ));
        let (_, started, _) = play(&options(&file, 3, &[Scenario::Services, Scenario::Regions]));
        assert_eq!(started, [next]);
    }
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
