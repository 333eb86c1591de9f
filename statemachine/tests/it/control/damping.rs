//! The controller follows lasting load, and ignores noise, bursts and wild reports.

use std::collections::BTreeSet;

use meshkit_statemachine::record::{GuardrailRule, RebalancePolicy, RebalancerState::*};

use super::simulation::*;
use crate::world::peer_id;

/// Fifty peers with unequal shards, measured every 10 s with ±30 % noise.
fn noisy_fleet(seed: u64, is_correlated: bool) -> Simulation {
    let mut sim = Simulation::new(50, 1_600, &[("rebalance.mode", AUTO)]);
    (sim.seed, sim.noise_percent, sim.is_noise_correlated, sim.tick_ms) = (seed, 30, is_correlated, 10 * SECOND);
    sim.loads.fill_with(|| 400 + random(&mut sim.seed, 1_200));
    sim.elect();
    sim
}

#[track_caller]
fn assert_none_returned(sim: &Simulation) {
    let mut left = BTreeSet::new();
    for switch in &sim.switches {
        assert!(!left.contains(&(switch.shard, &switch.to)), "{switch:?}");
        left.insert((switch.shard, &switch.from));
    }
}

#[test]
fn eleven_hours_of_noise_move_at_most_ten_shards_and_none_back() {
    for (seed, is_correlated) in [(1, false), (2, true)] {
        let mut sim = noisy_fleet(seed, is_correlated);
        let percents = sim.percents();
        assert!(
            percents.iter().any(|percent| percent.abs_diff(100) > 12),
            "no peer is near the trigger: {percents:?}"
        );
        sim.run(11 * HOUR);
        println!("{} moves, {} writes", sim.switches.len(), sim.commands.len());
        assert!(sim.switches.len() <= 10, "{:?}", sim.switches);
        assert_none_returned(&sim);
        assert!(sim.commands.len() <= 200, "{} writes", sim.commands.len());
    }
}

#[test]
fn peer_at_200_percent_is_below_120_within_25_minutes() {
    for (shards, factor) in [(usize::MAX, 102), (8, 103)] {
        let mut sim = noisy_fleet(3, false);
        sim.run(20 * MINUTE);
        let earlier = sim.switches.len();
        while sim.percent(7) < 200 {
            sim.heat(7, shards, factor);
        }
        let took_ms = sim.until(25 * MINUTE, |sim| sim.percent(7) < 120);
        sim.run(20 * MINUTE);
        println!("{} s, {} moves", took_ms / SECOND, sim.switches.len() - earlier);
        assert!(
            sim.percents().iter().all(|percent| (80..=120).contains(percent)),
            "{:?}",
            sim.percents()
        );
        assert_none_returned(&sim);
    }
}

#[test]
fn balanced_fleet_causes_no_write() {
    let mut sim = Simulation::new(5, 100, &[("rebalance.mode", AUTO)]);
    sim.run(15 * MINUTE);
    assert_eq!(sim.commands, []);
}

#[test]
fn counts_that_cannot_be_more_even_cause_no_write() {
    let mut sim = Simulation::placed(5, 3);
    (0..5).for_each(|peer| sim.peer(peer).capacity = 0);
    sim.run(15 * MINUTE);
    assert_eq!(sim.commands, []);
}

#[test]
fn mode_auto_passes_through_the_states_after_hold_and_rest() {
    let mut sim = Simulation::new(5, 100, &[("rebalance.mode", AUTO)]);
    sim.heat(0, 4, 500);
    sim.until_state(MINUTE, Investigating);
    assert_eq!(sim.rules(), [GuardrailRule::Hold]);
    assert_eq!(sim.until_state(HOUR, Executing), 10 * MINUTE);
    sim.until_state(MINUTE, Completed);
    sim.run(5 * SECOND);
    assert!(sim.findings().outside.iter().all(|outlier| outlier.peer != peer_id(0)));
    assert_eq!(sim.until_state(HOUR, Steady), 10 * MINUTE - 5 * SECOND);
    assert_eq!(sim.states, [Investigating, Draining, Executing, Completed, Steady]);
    assert!(sim.percent(0) <= 110);
}

#[test]
fn urgent_overload_is_due_after_30_seconds() {
    let mut sim = Simulation::new(8, 160, &[("rebalance.mode", AUTO)]);
    sim.heat(0, 20, 400);
    assert!(sim.until_state(40 * SECOND, Executing) >= 30 * SECOND);
}

#[test]
fn short_spike_moves_nothing() {
    let mut sim = Simulation::new(5, 100, &[("rebalance.mode", AUTO)]);
    sim.peer(0).claimed_load = Some(2_000_000);
    sim.run(20 * SECOND);
    sim.peer(0).claimed_load = None;
    sim.run(20 * MINUTE);
    assert_eq!(sim.states, [Investigating, Steady]);
}

#[test]
fn bursts_of_different_peers_do_not_add_up_to_a_hold_time() {
    let mut sim = Simulation::new(10, 200, &[("rebalance.mode", AUTO)]);
    for peer in 0..5 {
        sim.heat(peer, 20, 180);
        sim.run(5 * MINUTE);
        assert_eq!(sim.state(), Investigating);
        sim.loads.fill(1_000);
    }
    assert_eq!(sim.plans(), 0);
}

#[test]
fn peer_within_the_trigger_of_its_namespace_is_not_due() {
    let mut sim = Simulation::new(5, 100, &[("rebalance.mode", AUTO)]);
    sim.set_policy(RebalancePolicy {
        trigger_percent: Some(80),
        ..RebalancePolicy::default()
    });
    sim.heat(0, 20, 180);
    sim.run(15 * MINUTE);
    assert_eq!((sim.state(), sim.imbalance().waiting), (Steady, 0));
    assert_eq!(sim.findings().outside[0].peer, peer_id(0));
}

#[test]
fn wild_reports_of_one_peer_cause_few_moves_and_writes() {
    for (claims, every_ms) in [
        ([0, 40_000], 5 * SECOND),
        ([0, u64::MAX], 5 * SECOND),
        ([0, 2_000_000], 5 * SECOND),
        ([1, 400_000], MINUTE),
        ([400_000, 400_000], MINUTE),
    ] {
        let mut sim = Simulation::new(10, 200, &[("rebalance.mode", AUTO)]);
        sim.tick_ms = 5 * SECOND;
        for claim in claims.into_iter().cycle().take((3 * HOUR / every_ms) as usize) {
            sim.peer(0).claimed_load = Some(claim);
            sim.run(every_ms);
        }
        let among_others = sim
            .switches
            .iter()
            .filter(|switch| switch.from != peer_id(0) && switch.to != peer_id(0))
            .count();
        let (moves, writes) = (sim.switches.len(), sim.commands.len());
        println!(
            "{claims:?}: {moves} moves, {among_others} among others, {writes} writes, {:?}",
            sim.percents()
        );
        assert!(every_ms == MINUTE || moves == 0, "quick swings move nothing");
        assert!(among_others == 0 && moves <= 40 && writes <= 200);
        assert!(sim.percents()[1..].iter().all(|percent| (80..=125).contains(percent)));
    }
}
