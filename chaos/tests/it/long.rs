//! Tests that only `./check long` runs, because each takes a core for ten seconds or more.

crate::seeds::seeds! {
    seed_2 2, seed_3 3, seed_4 4, seed_5 5, seed_6 6, seed_7 7, seed_8 8, seed_9 9, seed_10 10, seed_11 11,
    seed_12 12, seed_13 13, seed_14 14, seed_15 15, seed_16 16, seed_17 17, seed_18 18, seed_19 19,
}

/// These seeds have a quorum recovery, an election during a stuck watch, a paused router, or faults that are hard to fire.
#[test]
fn rare_seeds_hold_with_enough_coverage() {
    let services = [8, 12, 64, 125, 327, 519].map(|seed| format!("services --seed {seed}"));
    let script = "regions --scenario handed-over-source-lost --seed 249".to_owned();
    for command in services.iter().chain([&script]) {
        let output = crate::chaos(&command.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{}", crate::text(&output));
    }
}

/// In these seeds, the shard of a key that crashes its owners is split right after a repair.
#[test]
fn split_does_not_release_the_crash_brake() {
    for seed in ["63", "65"] {
        let output = crate::chaos(&["services", "--elastic", "--seed", seed]);
        assert!(output.status.success(), "{}", crate::text(&output));
    }
}

#[test]
fn following_the_advice_of_every_region_succeeds_and_leaves_one_active() {
    // These seeds have two clusters of one node, and together play every pair of a step and an outage.
    for seed in ["0", "5", "10"] {
        let output = crate::chaos(&["regions", "--scenario", "advice", "--seed", seed]);
        assert!(output.status.success(), "{}", crate::text(&output));
    }
}

#[test]
fn clusters_of_three_nodes_survive_every_fault() {
    assert!(crate::regions::holds("--seed", "3").contains("east 3, west 3"));
}

#[test]
fn further_seeds_of_services_hold_with_enough_coverage() {
    for seed in 1..=3 {
        crate::services::trace("services", seed);
    }
}
