//! Failovers between regions: every row of the crash table, and seeded faults.

use std::collections::BTreeSet;

use crate::{regions::holds, services::trace};

#[test]
fn failure_before_the_freeze_has_no_effect() {
    holds("--scenario", "begun-target-lost");
}

#[test]
fn next_leader_ends_a_frozen_failover() {
    holds("--scenario", "frozen-leader-lost");
    holds("--scenario", "frozen-source-restarted");
}

#[test]
fn freeze_is_lifted_if_the_link_or_the_target_fails() {
    holds("--scenario", "frozen-link-cut");
    holds("--scenario", "frozen-target-lost");
}

#[test]
fn differing_digest_lifts_the_freeze_and_reseeds_the_target() {
    holds("--scenario", "frozen-digest-differs");
}

#[test]
fn log_of_the_source_decides_a_proposed_hand_over() {
    holds("--scenario", "proposed-entry-survives");
    holds("--scenario", "proposed-entry-lost");
}

#[test]
fn hand_over_passes_a_cut_link_by_follower_witness_or_operator() {
    holds("--scenario", "handed-over-via-follower");
    holds("--scenario", "handed-over-via-witness");
    holds("--scenario", "handed-over-via-operator");
}

#[test]
fn losing_the_source_after_the_hand_over_cuts_off_only_that_unit() {
    holds("--scenario", "handed-over-source-lost");
}

#[test]
fn replicated_hand_over_survives_the_loss_of_a_leader_or_the_source() {
    holds("--scenario", "replicated-leader-lost");
    holds("--scenario", "replicated-source-lost");
}

#[test]
fn destroyed_target_is_replaced_by_the_source_or_a_third_cluster() {
    holds("--scenario", "target-destroyed");
    holds("--scenario", "target-destroyed-third-promoted");
}

#[test]
fn active_reclaims_the_mesh_after_an_abandoned_promotion() {
    holds("--scenario", "seized-target-lost");
}

#[test]
fn candidate_that_replicates_a_missed_epoch_during_the_poll_is_promoted() {
    holds("--scenario", "reclaimed-third-promoted");
}

#[test]
fn two_clusters_survive_storms_and_the_seed_replays_exactly() {
    // The output has a hash of the whole trace.
    assert_eq!(holds("--scenario", "storms"), holds("--scenario", "storms"));
}

#[test]
fn three_clusters_survive_every_fault() {
    assert!(holds("--seed", "1").contains("east 1, west 1, south 1"));
}

#[test]
fn source_that_is_lost_after_its_hand_over_returns_with_a_tail() {
    let log = trace("regions --scenario handed-over-source-lost", 249);
    assert!(
        log.contains(" units in tails") && !log.contains(" 0 units in tails"),
        "{log}"
    );
}

#[test]
fn following_the_advice_of_every_region_succeeds_and_leaves_one_active() {
    let mut cases = BTreeSet::new();
    for seed in [0, 5, 10] {
        let log = trace("regions --scenario advice", seed);
        assert!(log.contains("nodes: east 1, west 1,"), "seed {seed}");
        let begun = log.lines().filter_map(|line| line.split_once("case begins: "));
        cases.extend(begun.map(|(_, case)| case.to_owned()));
    }
    let pairs = cases.iter().filter_map(|case| case.split_once(" after "));
    let (outages, steps): (BTreeSet<_>, BTreeSet<_>) = pairs.unzip();
    assert!(
        outages.len() > 1 && cases.len() == outages.len() * steps.len(),
        "{cases:?}"
    );
}

#[test]
fn clusters_of_three_nodes_survive_every_fault() {
    assert!(holds("--seed", "3").contains("east 3, west 3"));
}
