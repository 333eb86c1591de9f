//! Peers that join by themselves get their share with the default settings.

use std::ops::Range;

use meshkit_statemachine::presence::{Census, Condition};

use super::simulation::*;
use crate::joining::leave;

/// Runs until each of the peers is within a quarter of its share.
#[track_caller]
fn until_even(sim: &mut Simulation, limit_ms: u64, peers: Range<u8>) {
    let share = sim.mesh().shard_count() / peers.len() as u64;
    sim.until(limit_ms, |sim| {
        peers.clone().all(|peer| sim.owned(peer).abs_diff(share) <= share / 4)
    });
}

fn five_peers() -> Simulation {
    let mut sim = Simulation::service(100);
    (0..5).for_each(|peer| sim.start(peer, 1));
    until_even(&mut sim, 2 * SECOND, 0..5);
    sim.run(10 * SECOND);
    sim
}

#[test]
fn peers_that_join_one_by_one_are_filled() {
    for ramp_ms in [0, 5 * SECOND, MINUTE] {
        for gap_ms in [SECOND, 4 * SECOND] {
            let mut sim = Simulation::service(100);
            sim.set("rebalance.ramp", ramp_ms);
            for peer in 0..5 {
                sim.start(peer, 1);
                sim.run(gap_ms);
            }
            until_even(&mut sim, ramp_ms + 20 * SECOND, 0..5);
        }
    }
}

#[test]
fn steady_stream_of_joins_does_not_hold_back_fills() {
    let mut sim = Simulation::service(480);
    sim.start(0, 1);
    sim.run(5 * SECOND);
    for peer in 1..60 {
        sim.start(peer, 1);
        sim.tick();
    }
    assert!(sim.owned(1) > 0);
    until_even(&mut sim, 2 * MINUTE, 0..60);
}

#[test]
fn rolling_restart_ends_balanced_under_old_and_new_names() {
    for first_name in [0, 5] {
        let mut sim = five_peers();
        for peer in 0..5 {
            sim.peer(peer).condition = Condition::HandingOver;
            sim.until(20 * SECOND, |sim| sim.owned(peer) == 0);
            sim.peer(peer).is_silent = true;
            sim.operate(leave(peer, 1));
            sim.start(first_name + peer, 2);
            sim.run(2 * SECOND);
        }
        until_even(&mut sim, 80 * SECOND, first_name..first_name + 5);
    }
}

#[test]
fn joiner_excuses_one_peer_from_mass_silence_and_ends_it_after_two_leases() {
    let mut sim = five_peers();
    (0..5).for_each(|peer| sim.peer(peer).is_silent = true);
    sim.run(MINUTE);
    sim.start(5, 1);
    for (dead, is_silent) in [(1, true), (5, false)] {
        sim.run(15 * SECOND);
        let census = Census::of(sim.mesh());
        assert_eq!((census.dead, census.mass_silence.is_some()), (dead, is_silent));
    }
    (6..10).for_each(|peer| sim.start(peer, 1));
    until_even(&mut sim, 80 * SECOND, 5..10);
}

#[test]
fn service_recovers_within_a_lease_if_all_peers_are_replaced() {
    let mut sim = five_peers();
    for peer in 0..5 {
        sim.peer(peer).is_silent = true;
        sim.start(5 + peer, 1);
    }
    until_even(&mut sim, 30 * SECOND, 5..10);
}
