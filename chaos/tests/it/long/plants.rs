//! Each planted bug must be found by its invariant, on ordinary seeds.

use meshkit_chaos::{
    schedule::{Change, ConcurrentFault, Kind, Schedule},
    topology::Topology,
};

use crate::{chaos, text};

/// Number of seeds after which a bug counts as missed.
const SEEDS: usize = 5;

/// Runs the first seeds whose schedule has a fault that triggers the bug, until the invariant reports `finding`.
fn caught(plant: &str, invariant: &str, finding: &str, has_fault: impl Fn(Topology, &[Kind]) -> bool) {
    let violated = format!("invariant {invariant}: VIOLATED");
    let seeds = (0..).filter(|seed| {
        let kinds: Vec<Kind> = Schedule::of(*seed).faults.iter().map(|fault| fault.kind).collect();
        has_fault(Topology::of(*seed), &kinds)
    });
    let mut missed = Vec::new();
    for seed in seeds.take(SEEDS) {
        let output = chaos(&["run", "--seed", &seed.to_string(), "--plant", plant]);
        let report = text(&output);
        let found = report.split_once(&violated);
        if output.status.code() == Some(1) && found.is_some_and(|(_, violations)| violations.contains(finding)) {
            return;
        }
        missed.push(report);
    }
    panic!("{invariant} missed {plant} on {SEEDS} seeds:\n{}", missed.join("\n"));
}

fn any(_: Topology, _: &[Kind]) -> bool {
    true
}

/// Returns true if the schedule has a rebuild with this concurrent fault and this setting of `others_down`.
fn has_rebuild(kinds: &[Kind], while_others_down: bool, amid: Option<ConcurrentFault>) -> bool {
    kinds.iter().any(|kind| match kind {
        Kind::Change(Change::Rebuild { others_down, .. }, found) => *others_down == while_others_down && *found == amid,
        _ => false,
    })
}

#[test]
fn sync_that_does_nothing_is_caught() {
    caught("lying-sync", "acknowledged", "has lost", any);
}

#[test]
fn log_that_is_not_synced_is_caught() {
    caught("lying-log-sync", "liveness", "stopped by itself", any);
}

#[test]
fn node_that_compacts_otherwise_is_caught() {
    caught("uneven-floor", "positions", "", any);
}

#[test]
fn removed_node_that_is_not_on_the_list_is_caught() {
    caught("forgotten-removal", "members", "", any);
}

#[test]
fn backup_from_before_it_was_asked_for_is_caught() {
    caught("stale-backup", "backups", "", any);
}

#[test]
fn torn_log_that_is_taken_for_damage_is_caught() {
    caught("refused-torn-log", "liveness", "did not start", any);
}

#[test]
fn gap_in_the_log_of_the_last_copy_is_caught() {
    caught("gap-in-log", "survivors", "does not start", any);
}

#[test]
fn log_that_is_purged_under_a_slow_snapshot_is_caught() {
    caught("hasty-purge", "liveness", "was not rebuilt", |_, kinds| {
        has_rebuild(kinds, false, None)
    });
}

#[test]
fn timeouts_that_ignore_the_latency_are_caught() {
    caught(
        "fixed-timeouts",
        "liveness",
        "after all faults were healed",
        |topology, _| topology.is_far() && topology.voters == 3,
    );
}

#[test]
fn leader_that_keeps_a_connected_majority_from_electing_another_is_caught() {
    caught(
        "stubborn-leader",
        "liveness",
        "no write was acknowledged",
        |topology, kinds| topology.voters == 5 && kinds.contains(&Kind::Partial),
    );
}

#[test]
fn handover_to_a_node_that_is_being_rebuilt_is_caught() {
    caught("blind-handover", "liveness", "was not rebuilt", |_, kinds| {
        has_rebuild(kinds, true, Some(ConcurrentFault::ShortLeader))
    });
}
