//! The guardrails of splits, also under hostile load.

use meshkit_statemachine::{
    Command, SplitShard,
    record::{Elastic, GuardrailRule, RebalancePolicy},
};

use super::{BACKGROUND, KEY, background};
use crate::{
    control::{
        simulation::{HOUR, MINUTE, SECOND, Simulation},
        traffic::{Traffic, hash_of},
    },
    shards::orders,
};

#[test]
fn disabled_namespace_keeps_its_shards() {
    let mut simulation = Simulation::settled(4, 2);
    simulation.set_policy(RebalancePolicy {
        enabled: false,
        ..RebalancePolicy::default()
    });
    let resizes = simulation.resizes();
    simulation.add_keys([(KEY, BACKGROUND / 20)], 100);
    simulation.run(2 * MINUTE);
    assert_eq!(simulation.resizes(), resizes);
    assert!(simulation.explained(GuardrailRule::NamespaceDisabled).is_some());
}

#[test]
fn splits_keep_their_rate_and_stop_at_the_limit_of_shards() {
    let mut simulation = Simulation::elastic(Elastic::default(), Traffic::new(background()));
    simulation.tick_ms = SECOND;
    simulation.set("limits.shards", 200);
    simulation.add_peers(0..30);
    simulation.until(MINUTE, |simulation| simulation.mesh().shard_count() > 128);
    assert_eq!(simulation.explained(GuardrailRule::SplitRate).unwrap().limit, 16);
    for _ in 0..20 {
        let resizes = simulation.resizes();
        simulation.run(5 * SECOND);
        assert!(simulation.resizes() <= resizes + 16);
    }
    // The simulation fails on any rejected command.
    assert_eq!(simulation.mesh().shard_count(), 200);
    assert_eq!(simulation.explained(GuardrailRule::ShardsMax).unwrap().limit, 200);
}

#[test]
fn million_hot_keys_of_one_report_each_are_not_isolated() {
    let mut simulation = Simulation::settled(4, 2);
    let shards = simulation.mesh().shard_count();
    let is_readers = |command: &Command| matches!(command, Command::SetReaders(_));
    for round in 0..200 {
        let keys = (0..5_000).map(|key| (hash_of(1_000_000 + round * 5_000 + key), 1_000 + 200_000 / (key + 1)));
        simulation.traffic = Some(Traffic::new(keys));
        simulation.traffic.as_mut().unwrap().read_percent = 100;
        simulation.tick();
    }
    assert!(simulation.mesh().shard_count() < 2 * shards);
    assert!(!simulation.commands.iter().any(is_readers));
}

#[test]
fn ever_new_hot_keys_leave_a_bounded_number_of_shards() {
    let mut simulation = Simulation::settled(2, 1);
    simulation.set("rebalance.hold", 24 * HOUR);
    for round in 0..40 {
        simulation.add_keys(
            (0..4).map(|key| (hash_of(1_000_000 + round * 4 + key), BACKGROUND / 8)),
            0,
        );
        simulation.run(30 * SECOND);
    }
    assert!((120..=128).contains(&simulation.mesh().shard_count()));
    assert_eq!(simulation.explained(GuardrailRule::IsolatedKeys).unwrap().limit, 16);

    simulation.add_keys((0..100).map(|key| (KEY + key, BACKGROUND / 100)), 0);
    simulation.run(MINUTE);
    assert_eq!(simulation.explained(GuardrailRule::ShardsPerPeer).unwrap().limit, 64);

    simulation.set("rebalance.hold", 10 * MINUTE);
    simulation.add_keys([], 0);
    simulation.until(HOUR, |simulation| simulation.mesh().shard_count() <= 80);
}

#[test]
fn largest_namespace_merges_at_a_bounded_rate() {
    let mut simulation = Simulation::elastic(Elastic::default(), Traffic::new(background()));
    simulation.add_peers(0..1);
    simulation.set("rebalance.hold", 30 * SECOND);
    // Shards without an owner are an incident, and nothing merges in its rest.
    simulation.run(6 * MINUTE);
    for _ in 0..4 {
        for shard in Vec::from_iter(simulation.mesh().shards_of(&orders()).take(8_191).cloned()) {
            let range = shard.range.unwrap();
            let cuts = (1..8)
                .map(|part| range.first + part * (range.width() / 8) as u64)
                .collect();
            let (id, epoch) = (shard.id.clone(), shard.epoch);
            simulation.operate(SplitShard { id, epoch, cuts });
        }
    }
    assert_eq!(simulation.mesh().shard_count(), 65_529);
    simulation.run(30 * SECOND);
    let merged = 65_529 - simulation.mesh().shard_count();
    assert!((1..=3 * 16).contains(&merged), "{merged}");
}
