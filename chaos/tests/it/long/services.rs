//! Services of joined peers and routers: further seeds, and those that reach a rare case.

use crate::services::trace;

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
fn no_owner_stops_if_the_leader_reaches_neither_the_passive_nor_the_witness() {
    trace("cuts --only leader-passive+witness:drops-both", 0);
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

/// Returns true if `event` comes after a `begin`, and before the next `end`.
fn happens_between(log: &str, begin: &str, event: &str, end: &str) -> bool {
    let mut spans = log.split(begin).skip(1).filter_map(|rest| rest.split_once(end));
    spans.any(|(span, _)| span.contains(event))
}

#[test]
fn seeds_with_rare_faults_hold() {
    for (seed, faults) in [
        (5, &["recover-with-loss", "slow-disk"][..]),
        (9, &["router-freeze", "takeover", "node-crawl", "hung-disk"]),
    ] {
        let log = trace("services", seed);
        let fired = log.lines().rfind(|line| line.starts_with("  fired:"));
        for fault in faults {
            // A run fails if it lists a fault that did not fire.
            assert!(
                fired.is_some_and(|line| line.contains(&format!(" {fault} "))),
                "{fault}: {fired:?}"
            );
        }
    }
}

#[test]
fn seeds_with_an_election_during_a_stuck_watch_hold() {
    for seed in [6, 8] {
        let log = trace("services", seed);
        let serves = |region| happens_between(&log, "fault lost-watch hits", region, "fault lost-watch ends");
        assert!(serves("serving: {East}") || serves("serving: {West}"), "seed {seed}");
    }
}

#[test]
fn split_does_not_release_the_crash_brake() {
    let log = trace("services --elastic", 63);
    let reports = Vec::from_iter(log.split("peers.leave").skip(1).take(2));
    let is_split_between = reports.len() == 2 && reports[0].contains("shards.split");
    assert!(is_split_between, "no shard is split between the first two crashes");
}

#[test]
fn further_seeds_of_services_hold_with_enough_coverage() {
    for seed in 1..=3 {
        trace("services", seed);
    }
}

#[test]
fn no_single_cut_stops_an_owner_beside_a_passive_of_one_node() {
    trace("cuts", 0);
}

#[test]
fn no_single_cut_stops_an_owner_beside_a_passive_of_three_nodes() {
    trace("cuts", 1);
}

#[test]
fn missed_epoch_gives_no_key_two_owners_whatever_the_lease_and_the_promoted_region() {
    for seed in 1..=3 {
        trace("missed-epoch", seed);
    }
}
