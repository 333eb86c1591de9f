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
fn elastic_seed_holds_across_a_restore_and_gives_the_same_log_twice() {
    let [first, second] = [1, 1].map(|seed| trace("services --elastic", seed));
    assert_eq!(first.lines().zip(second.lines()).find(|(a, b)| a != b), None);
    assert!(first.contains("the operator begins: restore"), "{first}");
}

#[test]
fn elastic_seed_holds_across_both_kinds_of_failover() {
    let log = trace("services --elastic", 3);
    for action in ["planned-failover", "emergency-failover"] {
        assert!(log.contains(&format!("the operator begins: {action}")), "{log}");
    }
}

#[test]
fn lost_region_is_replaced_without_an_operator_and_owners_keep_their_keys() {
    let log = trace("services --regions", 0);
    assert!(log.contains("kept-keys 1"), "{log}");
}

#[test]
fn no_owner_stops_if_the_peers_cannot_reach_the_leader() {
    let log = trace("cuts --only peers-leader", 0);
    assert!(log.contains("  4 cuts, "), "{log}");
}

#[test]
fn no_owner_stops_if_the_leader_reaches_neither_the_passive_nor_the_witness() {
    trace("cuts --only leader-passive+witness:drops-both", 0);
}

#[test]
fn lost_machines_are_replaced_as_fast_beside_a_long_lease() {
    trace("waits machines", 0);
}

#[test]
fn machines_that_are_lost_with_the_region_are_replaced_when_the_pause_ends() {
    trace("waits region", 0);
}

#[test]
fn long_lease_outlasts_the_loss_of_the_region_and_delays_no_other_service() {
    trace("waits both", 0);
}

#[test]
fn frozen_peer_is_replaced_although_the_leader_changes_every_three_seconds() {
    trace("waits elections", 0);
}
