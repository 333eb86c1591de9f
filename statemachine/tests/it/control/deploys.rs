//! Deploys, rollbacks and scale-outs of a service, with the default settings.

use std::ops::Range;

use meshkit_statemachine::{
    ReportCrash,
    presence::Condition,
    record::{GuardrailRule, Health},
};

use super::simulation::*;
use crate::{joining::leave, world::peer_id};

const SHARDS: u32 = 64;

/// Returns a service whose peers have run for five minutes.
fn fleet(peers: u8, load: fn(&mut u64) -> u64) -> Simulation {
    let mut sim = Simulation::service(SHARDS);
    sim.loads.fill_with(|| load(&mut sim.seed));
    start(&mut sim, 0..peers, 1);
    sim.run(5 * MINUTE);
    sim.switches.clear();
    sim
}

/// Starts peers, and waits until they are ready.
fn start(sim: &mut Simulation, peers: Range<u8>, process: u8) {
    for peer in peers.clone() {
        sim.start(peer, process);
        sim.peer(peer).capacity = 1_000_000;
    }
    sim.until(5 * SECOND, |sim| {
        peers
            .clone()
            .all(|peer| sim.mesh().peer(&peer_id(peer)).unwrap().health == Health::Alive)
    });
}

fn stop(sim: &mut Simulation, peers: Range<u8>) {
    peers
        .clone()
        .for_each(|peer| sim.peer(peer).condition = Condition::HandingOver);
    sim.until(25 * SECOND, |sim| peers.clone().all(|peer| sim.owned(peer) == 0));
    for peer in peers {
        sim.actors.remove(&peer_id(peer));
        sim.operate(leave(peer, 1));
    }
}

fn is_within(sim: &Simulation, mut peers: Range<u8>, percent: u64) -> bool {
    peers.all(|peer| sim.percent(peer).abs_diff(100) <= percent)
}

/// Deploys five peers under several loads, and with several delays between a peer's readiness and the next stop.
fn assert_few_moves(fewest_percent: usize, deploy: fn(&mut Simulation, u64) -> Range<u8>) {
    let loads: [fn(&mut u64) -> u64; 3] = [
        |_| 1_000,
        |seed| 300 + random(seed, 1_400),
        |seed| 1_000 * random(seed, 2),
    ];
    let mut results = Vec::new();
    for load in loads {
        for delay_ms in [0, 12 * SECOND, 25 * SECOND] {
            let mut sim = fleet(5, load);
            let peers = deploy(&mut sim, delay_ms);
            sim.run(2 * MINUTE);
            let heaviest_percent = 500 * sim.loads.iter().max().unwrap() / sim.loads.iter().sum::<u64>();
            results.push((sim.switches.len(), is_within(&sim, peers, 2 * heaviest_percent)));
        }
    }
    let limit = SHARDS as usize * fewest_percent * 115 / 10_000;
    assert!(
        results.iter().all(|(moves, is_even)| *moves <= limit && *is_even),
        "{results:?}, at most {limit}"
    );
}

#[test]
fn deploy_with_a_surge_of_one_moves_each_shard_about_once() {
    assert_few_moves(100, |sim, delay_ms| {
        for old in 0..5 {
            start(sim, old + 5..old + 6, 1);
            sim.run(delay_ms);
            stop(sim, old..old + 1);
        }
        5..10
    });
}

/// The first peer stops before any new one runs, so its shards must move twice.
#[test]
fn deploy_with_the_defaults_of_kubernetes_makes_few_moves() {
    assert_few_moves(120, |sim, delay_ms| {
        stop(sim, 0..1);
        for (new, old) in [(5..8, 1..4), (8..10, 4..5)] {
            start(sim, new, 1);
            sim.run(delay_ms);
            stop(sim, old);
        }
        5..10
    });
}

/// The first peer's shards must move twice, and so must those that fill the last one.
#[test]
fn deploy_of_a_stateful_set_makes_few_moves() {
    assert_few_moves(140, |sim, delay_ms| {
        for peer in (0..5).rev() {
            stop(sim, peer..peer + 1);
            start(sim, peer..peer + 1, 2);
            sim.run(delay_ms);
        }
        0..5
    });
}

#[test]
fn wait_for_a_hand_over_is_explained_and_does_not_prolong_the_ramp() {
    let mut sim = fleet(4, |_| 1_000);
    stop(&mut sim, 0..1);
    start(&mut sim, 4..5, 1);
    sim.run(25 * SECOND);
    assert_eq!(sim.explain(Some(4)).guardrails[0].rule, GuardrailRule::Deploy);
    // Released nodes cannot decode the rule.
    assert!(!sim.rules().contains(&GuardrailRule::Deploy));
    sim.until(40 * SECOND, |sim| sim.owned(4) == 16);
}

#[test]
fn peers_are_even_within_a_minute_after_a_crashing_version_is_rolled_back() {
    let mut sim = fleet(3, |_| 1_000);
    for process in 1..8 {
        for peer in 1..3 {
            sim.peer(peer).is_silent = true;
            sim.operate(ReportCrash {
                leave: leave(peer, process),
                keep_for_ms: 0,
            });
        }
        sim.run(10 * SECOND);
        start(&mut sim, 1..3, process + 1);
        sim.run(5 * SECOND);
    }
    sim.run(20 * SECOND);
    assert_eq!(sim.owned(0), u64::from(SHARDS));
    for peer in [None, Some(0), Some(2)] {
        assert_eq!(sim.explain(peer).guardrails[0].rule, GuardrailRule::CrashLoop);
    }
    // Released nodes cannot decode the rule.
    assert!(!sim.rules().contains(&GuardrailRule::CrashLoop));
    sim.until(35 * SECOND, |sim| is_within(sim, 0..3, 15));
    sim.until(15 * SECOND, |sim| is_within(sim, 0..3, 5));
}

#[test]
fn fill_waits_for_the_streams_of_all_its_shards_together() {
    let mut sim = fleet(3, |_| 1_000);
    (0..3).for_each(|peer| sim.peer(peer).drain_ms = 10 * SECOND);
    start(&mut sim, 3..4, 1);
    sim.until(30 * SECOND, |sim| sim.owned(3) > 0);
    sim.until(3 * SECOND, |sim| sim.plan().state.has_ended() || sim.plans() > 1);
    sim.until(MINUTE, |sim| sim.owned(3) == 16);
}

#[test]
fn burst_of_reconnects_does_not_end_a_fill() {
    let mut sim = fleet(3, |_| 1_000);
    start(&mut sim, 3..4, 1);
    sim.until(30 * SECOND, |sim| sim.owned(3) >= 3);
    sim.heat(3, usize::MAX, 2_000);
    sim.run(25 * SECOND);
    sim.loads.fill(1_000);
    sim.until(MINUTE, |sim| sim.owned(3) >= 14);
}
