//! An operator's commands in a mesh of two regions. The runbooks' `us-east` is region 0, and `eu-west` is region 1.

use std::collections::BTreeSet;

use harness::{
    Output, Regions, SOON,
    operator::{runbooks::commands_under, shell::shell},
    wait_for,
};
use serde_json::Value;

/// Refusals of a failover if a node or the witness stalls for a second or two during its checks.
const NOT_READY: [&str; 3] = ["cluster_not_ready", "cluster_lagging", "no_takeover_quorum"];

/// Repeats a command while it is refused with a code in [`NOT_READY`]. Returns its last output.
pub fn when_ready(command: impl Fn() -> Output) -> Output {
    let ready = wait_for(SOON, "the failover's checks", || {
        Some(command()).filter(|output| output.success() || !NOT_READY.iter().any(|code| output.stderr.contains(code)))
    });
    ready.unwrap_or_else(|_| command())
}

/// Types sections of a runbook with a context that names only region 0. Returns all output.
pub fn play(regions: &Regions, runbook: &str, headings: &[&str]) -> String {
    let mut transcript = String::new();
    for command in headings.iter().flat_map(|heading| commands_under(runbook, heading)) {
        let command = command
            .replace("us-east", regions.id(0))
            .replace("eu-west", regions.id(1));
        let output = when_ready(|| shell(regions.region(0), &command));
        let shown = format!("$ {command}\n{}{}", output.stdout, output.stderr);
        println!("{shown}");
        assert!(output.success(), "{runbook}: {shown}\n{}", regions.logs());
        transcript.push_str(&shown);
    }
    transcript
}

/// Runs `mesh` with a context that names one region. Arguments are separated by spaces.
pub fn attempt(regions: &Regions, region: usize, arguments: &str) -> Output {
    regions.mesh(region, arguments.split(' ').chain(["-o", "json"]))
}

/// Runs a command that must succeed, and returns its JSON output.
#[track_caller]
pub fn run(regions: &Regions, region: usize, arguments: &str) -> Value {
    let output = when_ready(|| attempt(regions, region, arguments));
    assert!(output.success(), "{output:?}\n{}", regions.logs());
    output.json().unwrap()
}

/// Returns the ids of all peers.
pub fn peers(regions: &Regions, region: usize) -> BTreeSet<String> {
    let list = run(regions, region, "peers list");
    let items = list["items"].as_array().unwrap().iter();
    items.map(|peer| peer["id"].as_str().unwrap().to_owned()).collect()
}

/// Waits until a tail is listed, and returns the peers whose registration it holds.
pub fn cut_peers(regions: &Regions, region: usize) -> BTreeSet<String> {
    let entries = wait_for(SOON, "a tail", || {
        let list = attempt(regions, region, "replication tail").json().ok()?;
        list["items"].as_array().filter(|items| !items.is_empty()).cloned()
    });
    let entries = entries.unwrap();
    let registrations = entries.iter().filter(|entry| entry["action"] == "peers.register");
    registrations
        .map(|entry| entry["target"].as_str().unwrap().replace("peer/", ""))
        .collect()
}
