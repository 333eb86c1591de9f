//! The balance and the calm that elastic namespaces promise. `--nocapture` shows the measured figures.

use meshkit_statemachine::record::Elastic;

use super::{BACKGROUND, KEY, background};
use crate::control::{
    simulation::{HOUR, MINUTE, PROPOSE, SECOND, Simulation},
    traffic::{Traffic, hash_of},
};

#[test]
fn one_then_fifty_then_five_peers_are_balanced_with_8_to_64_shards_each() {
    let mut simulation = Simulation::elastic(Elastic::default(), Traffic::new(background()));
    simulation.noise_percent = 10;
    let check = |simulation: &mut Simulation, peers: u8, since_ms: u64| {
        simulation.run(since_ms + HOUR - simulation.world.now_ms);
        let (counts, (min, max)) = (
            Vec::from_iter((0..peers).map(|peer| simulation.owned(peer))),
            simulation.extremes(),
        );
        let (fewest, most) = (*counts.iter().min().unwrap(), *counts.iter().max().unwrap());
        println!("{peers} peers: {fewest} to {most} shards each, {min} to {max} % of a share");
        assert!(fewest >= 8 && most <= 64, "{counts:?}");
        assert!(min >= 80 && max <= 120, "{min} to {max} %");
        simulation.world.now_ms
    };
    let began_ms = simulation.world.now_ms;
    simulation.add_peers(0..1);
    let began_ms = check(&mut simulation, 1, began_ms);
    simulation.add_peers(1..50);
    let began_ms = check(&mut simulation, 50, began_ms);
    simulation.remove_peers(5..50);
    check(&mut simulation, 5, began_ms);
}

#[test]
fn steady_noisy_zipf_load_causes_next_to_no_change_in_ten_hours() {
    let zipf = (1..=200_000_u32).map(|rank| (hash_of(rank.into()), (1e7 / f64::from(rank).powf(0.8)) as u64));
    let mut simulation = Simulation::elastic(Elastic::default(), Traffic::new(zipf));
    simulation.noise_percent = 30;
    simulation.add_peers(0..20);
    simulation.run(HOUR);
    let (moves, resizes, mut peak) = (simulation.switches.len(), simulation.resizes(), 0);
    for _ in 0..60 {
        peak = peak.max(simulation.extremes().1);
        simulation.run(10 * MINUTE);
    }
    let (moves, resizes) = (simulation.switches.len() - moves, simulation.resizes() - resizes);
    let shards = simulation.mesh().shard_count();
    println!("peak {peak} %, {moves} moves, {resizes} resizes, {shards} shards");
    assert!((100..=125).contains(&peak) && moves <= 10 && resizes <= 100);
}

#[test]
fn readers_that_were_too_full_before_are_relieved_in_120_s() {
    let mut simulation = Simulation::settled(10, 8);
    (simulation.tick_ms, simulation.noise_percent) = (SECOND, 10);
    // Three peers get two thirds more load, on keys that are not hot.
    let owner = simulation.shard_at(KEY).owner.clone();
    let full = Vec::from_iter(
        simulation
            .actors
            .keys()
            .filter(|peer| Some(*peer) != owner.as_ref())
            .take(3),
    );
    let is_on_full = |hash| {
        simulation
            .shard_at(hash)
            .owner
            .as_ref()
            .is_some_and(|peer| full.contains(&peer))
    };
    let more = background().filter(|(hash, _)| is_on_full(*hash));
    let more = Vec::from_iter(more.map(|(hash, load)| (hash ^ 1, load * 2 / 3)));
    simulation.add_keys(more.clone(), 100);
    simulation.run(4 * MINUTE);
    assert!(simulation.extremes().1 > 130);

    simulation.add_keys(more.into_iter().chain([(KEY, BACKGROUND / 2)]), 100);
    simulation.run(120 * SECOND);
    let peak = simulation.extremes().1;
    assert!(peak <= 120, "{peak} %");
}

#[test]
fn key_with_30_percent_of_the_load_is_isolated_in_30_s_and_spread_over_readers_in_120_s() {
    let mut simulation = Simulation::settled(10, 8);
    (simulation.tick_ms, simulation.noise_percent) = (SECOND, 10);
    let moves = simulation.switches.len();
    simulation.add_keys([(KEY, BACKGROUND * 3 / 7)], 100);
    assert!(simulation.extremes().1 > 350);

    let isolated_ms = simulation.until(30 * SECOND, |simulation| simulation.is_isolated(KEY));
    let has_readers = |simulation: &Simulation| !simulation.shard_at(KEY).readers.is_empty();
    let spread_ms = isolated_ms + simulation.until(120 * SECOND - isolated_ms, has_readers);
    let mut peak = 0;
    for _ in 0..90 {
        peak = peak.max(simulation.extremes().1);
        simulation.run(10 * SECOND);
    }
    let (readers, moves) = (
        simulation.shard_at(KEY).readers.len(),
        simulation.switches.len() - moves,
    );
    println!(
        "isolated after {isolated_ms} ms, {readers} readers after {spread_ms} ms, then peak {peak} % and {moves} moves"
    );
    assert!(peak <= 130);

    simulation.add_keys([], 100);
    let cooled_ms = simulation.until(6 * MINUTE, |simulation| !has_readers(simulation));
    assert!(cooled_ms >= 5 * MINUTE, "{cooled_ms}");
}

/// Starts ten peers with the default mode, one after another, and heats a key. Returns the peak 120 s later.
fn peak_in_new_fleet(key: u64, join_every_s: u64, is_idle_before: bool, age_s: u64) -> u64 {
    let elastic = Elastic {
        readers_max: 8,
        ..Elastic::default()
    };
    let mut simulation = Simulation::elastic(elastic, Traffic::new(background().filter(|_| !is_idle_before)));
    simulation.set("rebalance.mode", PROPOSE);
    (simulation.tick_ms, simulation.noise_percent) = (SECOND, 30);
    for peer in 0..10 {
        simulation.add_peers(peer..peer + 1);
        simulation.run(join_every_s * SECOND);
    }
    simulation.run(age_s * SECOND);
    simulation.add_keys([(key, BACKGROUND * 3 / 7)], 100);
    let isolated_ms = simulation.until(30 * SECOND, |simulation| simulation.is_isolated(key));
    simulation.run(120 * SECOND - isolated_ms);
    simulation.extremes().1
}

#[test]
fn key_that_turns_hot_in_a_new_fleet_is_spread_in_120_s_without_a_plan_for_load() {
    let mut peaks = Vec::new();
    for (join_every_s, is_idle_before) in [(0, true), (1, true), (1, false), (4, true), (4, false)] {
        for age_s in [0, 5, 10, 15, 20, 25, 30, 35, 40, 45, 50, 60, 120] {
            peaks.push(peak_in_new_fleet(
                hash_of(age_s + 1_000_000),
                join_every_s,
                is_idle_before,
                age_s,
            ));
        }
    }
    println!("peaks {peaks:?}");
    assert!(peaks.iter().all(|peak| *peak <= 130), "{peaks:?}");
}
