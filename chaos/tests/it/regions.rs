//! Failovers between regions: every row of the crash table, and seeded faults.

use crate::{chaos, text};

pub fn holds(flag: &str, value: &str) -> String {
    let output = chaos(&["regions", flag, value]);
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

#[test]
fn planned_failover_and_failback_stop_no_shard() {
    holds("--scenario", "planned");
}

#[test]
fn isolated_active_is_replaced_and_returns_with_its_tail() {
    holds("--scenario", "emergency");
}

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
