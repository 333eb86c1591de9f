//! Compares this SDK's decisions with those of the Python SDK, on generated traces.
//!
//! `api/python/tests/differential/` generates, compares and shrinks. It prints each trace as a line of JSON, and reads this
//! SDK's decisions as a line in return.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Stdio},
};

use serde_json::{Value, json};

use super::*;

fn play(trace: &Value) -> Value {
    if trace["level"] == "member" {
        return traced_member::play(trace);
    }
    let mut core = Core::new("a").resizing(trace["resizes"] == true);
    let decide = |step| json!({"actions": vectors::play(&mut core, step), "state": vectors::state_of(&core)});
    trace["steps"].as_array().unwrap().iter().map(decide).collect()
}

fn compare(check: &str) {
    let root = std::fs::canonicalize("../..").unwrap();
    let mut python = Command::new(root.join("scripts/python.sh"))
        .args(["-m", "differential", check])
        .current_dir(root.join("api/python/tests"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut decisions = python.stdin.take().unwrap();
    let mut played = 0;
    for line in BufReader::new(python.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        match serde_json::from_str::<Value>(&line) {
            Ok(trace) if trace["steps"].is_array() => {
                decisions.write_all(format!("{}\n", play(&trace)).as_bytes()).unwrap();
                played += 1;
            }
            Ok(_) | Err(_) => println!("{line}"),
        }
    }
    assert!(python.wait().unwrap().success() && played > 0, "see the output above");
}

#[test]
fn cores_of_both_sdks_decide_alike() {
    compare("core");
}

#[test]
fn members_of_both_sdks_decide_alike() {
    compare("member");
}

#[test]
fn planted_differences_are_found_and_shrunk() {
    compare("planted");
}
