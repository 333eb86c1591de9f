//! Services of joined peers and routers: seeds on which every invariant must hold, and their replay.

use crate::{chaos, text};

pub fn trace(command: &str, seed: u64) -> String {
    let command = format!("{command} --seed {seed} --trace");
    let output = chaos(&Vec::from_iter(command.split(' ')));
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

#[test]
fn seed_that_is_run_twice_holds_and_gives_the_same_log() {
    let (first, second) = (trace("services", 0), trace("services", 0));
    assert_eq!(first.lines().zip(second.lines()).find(|(a, b)| a != b), None);
    assert!(first.lines().count() > 200, "{first}");
}

#[test]
fn no_owner_stops_if_the_peers_cannot_reach_the_leader() {
    let log = trace("cuts --only peers-leader", 0);
    assert!(log.contains("  4 cuts, "), "{log}");
}

#[test]
fn lost_machines_are_replaced_as_fast_beside_a_long_lease() {
    trace("waits machines", 0);
}

#[test]
fn no_key_has_two_owners_after_two_emergency_failovers() {
    trace("missed-epoch", 0);
}
